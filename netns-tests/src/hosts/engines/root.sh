# shellcheck shell=sh
# Completes the root file system of hosts with container engines, after their packages are installed.
# The hosts reach no registry, so the images of Kubernetes are made here, in /srv/images.
: "${root:?}"
kubernetes=1.34.3
work=$root/tmp/work
units=$root/etc/systemd/system
mkdir -p "$work" "$root/srv/images"

# Each test starts its own engine.
chroot "$root" systemctl disable docker.service docker.socket containerd etcd nftables
cat >>"$root/etc/haproxy/haproxy.cfg" <<'END'
frontend front
    bind :80
    no log
    http-request return status 200 hdr x-proxy %H content-type text/plain lf-string %H
END

# These hosts are containers themselves, whose cgroups have no controllers.
cat >"$root/etc/containers/containers.conf" <<'END'
[containers]
pids_limit = 0
END
cat >"$root/etc/containerd/config.toml" <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
sandbox_image = "localhost/sandbox:1"
END

# On a real host, systemd mounts this file system by itself.
cat >"$units/bpffs.service" <<'END'
[Unit]
DefaultDependencies=no
Before=systemd-tmpfiles-setup.service sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount --options remount,bind,rw /sys
ExecStart=mount --mkdir --types bpf --options mode=700 bpf /sys/fs/bpf
[Install]
WantedBy=sysinit.target
END
chroot "$root" systemctl enable bpffs.service
echo 'L /dev/kmsg - - - - /dev/null' >"$root/etc/tmpfiles.d/kubelet.conf"
echo 'net.ipv4.ip_forward = 1' >"$root/etc/sysctl.d/kubelet.conf"

# The kubelet writes these settings, which would apply to the whole machine. It gets files instead.
cat >"$root/usr/local/bin/hide-sysctls" <<'END'
#!/bin/sh -e
cd /proc/sys
for setting in kernel/panic kernel/panic_on_oops kernel/keys/root_max* vm/overcommit_memory vm/panic_on_oom; do
    copy=/run/sysctl-${setting##*/}
    [ -e "$copy" ] || { cat "$setting" >"$copy" && mount --bind "$copy" "$setting"; }
done
END
chmod 755 "$root/usr/local/bin/hide-sysctls"
cat >"$units/kubelet.service" <<'END'
[Unit]
Wants=containerd.service
After=containerd.service
StartLimitIntervalSec=0
[Service]
Restart=always
RestartSec=5
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStartPre=hide-sysctls
ExecStart=kubelet $KUBELET_KUBEADM_ARGS --config /var/lib/kubelet/config.yaml \
    --kubeconfig /etc/kubernetes/kubelet.conf --bootstrap-kubeconfig /etc/kubernetes/bootstrap-kubelet.conf \
    --cgroup-driver cgroupfs --cgroups-per-qos=false --enforce-node-allocatable= \
    --eviction-hard= --image-gc-high-threshold 100 --local-storage-capacity-isolation=false
[Install]
WantedBy=multi-user.target
END

command -v micromamba >/dev/null || {
    echo "Kubernetes comes from conda-forge: install micromamba" >&2
    exit 1
}
micromamba create --quiet --yes --prefix "$work/conda" --channel conda-forge \
    "kubernetes-client=$kubernetes" "kubernetes-node=$kubernetes" "kubernetes-server=$kubernetes"
programs=$work/conda/bin
install -t "$root/usr/bin" "$programs/kubeadm" "$programs/kubectl" "$programs/kubelet"

# One image has all programs of the control plane, and the tests give it all of their names.
files=$work/files
install -D -t "$files/bin" "$root/usr/bin/busybox" \
    "$programs/kube-apiserver" "$programs/kube-controller-manager" "$programs/kube-scheduler"
install -d -m 1777 "$files/tmp"
for file in /usr/bin/etcd $(chroot "$root" ldd /usr/bin/etcd /usr/bin/kubelet | grep -o '/lib[^ ]*'); do
    install -D "$root$file" "$files$file"
done
# kubeadm passes two options that came with a later etcd than Debian's.
cat >"$files/bin/etcd" <<'END'
#!/bin/busybox sh
exec /usr/bin/etcd --unsafe-no-fsync $(printf '%s\n' "$@" | busybox grep -v -e feature-gates -e watch-progress)
END
chmod 755 "$files/bin/etcd"
tar -C "$files" -cf "$work/layer.tar" .
umoci init --layout "$work/oci"
umoci new --image "$work/oci:1"
umoci raw add-layer --image "$work/oci:1" "$work/layer.tar"
umoci config --image "$work/oci:1" --config.env PATH=/bin --config.cmd busybox --config.cmd sleep --config.cmd 1d
tar -C "$work/oci" -cf "$root/srv/images/sandbox.tar" oci-layout index.json blobs
rm -r "$work"
