#!/bin/sh
# Writes the container image as an OCI archive, and prints its path: image.sh BUILD OUT. BUILD has the
# programs. The shell, curl, jq and the libraries are those of this Debian machine.
set -eu

build=$1 out=$2
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
root=$stage/root oci=$stage/oci
umask 022

for dir in usr/bin usr/sbin usr/lib usr/lib64 etc/vipd etc/ssl/certs run/vipd run/vipd-bpf var/lib/vipd \
    var/lib/dpkg/status.d dev proc sys; do
    mkdir -p "$root/$dir"
done
install -d -m 1777 "$root/tmp"
for dir in bin sbin lib lib64; do ln -s usr/$dir "$root/$dir"; done
install -s -t "$root/usr/bin" "$build/vipd" "$build/vipctl"
install -D -t "$root/usr/lib/vipd/attach" packaging/attach/*
install -t "$root/usr/lib/vipd" packaging/health
install -D -m 644 -t "$root/usr/share/doc/vipd" LICENSE-* packaging/THIRD-PARTY-NOTICES docs/guides/containers.md
# By this file the programs know where they run.
echo "$version" >"$root/usr/lib/vipd/image"

tools="/bin/busybox /usr/bin/curl /usr/bin/jq"
# shellcheck disable=SC2086 # a list; ldd fails for a static program
libraries=$(ldd $tools "$build/vipd" "$build/vipctl" 2>/dev/null | sed -n 's|^.*[[:space:]]\(/[^ ]*\) (0x.*|\1|p' | sort -u)
for file in $tools $libraries; do
    install -D "$file" "$root$file"
    real=$(realpath "$file")
    printf '%s\n' "$real" "${real#/usr}"
done >"$stage/files"
for applet in $(/bin/busybox --list); do
    [ -e "$root/usr/bin/$applet" ] || ln -s busybox "$root/usr/bin/$applet"
done
# Without the authorities that were added on this machine.
cat /usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
# The licences, and the versions for scanners of vulnerabilities.
for package in ca-certificates $(xargs dpkg-query --search <"$stage/files" 2>/dev/null | grep -v '^diversion' | cut -d: -f1 | sort -u); do
    install -D -m 644 -t "$root/usr/share/doc/$package" "/usr/share/doc/$package/copyright"
    dpkg-query --status "$package" >"$root/var/lib/dpkg/status.d/$package"
done
cp -L /etc/os-release "$root/etc"

# crates/linux/src/system/image.rs has the same numbers.
printf '%s::/:/bin/false\n' root:x:0:0 vipd:x:8112:8112 vipd-commands:x:8113:8113 nobody:x:65534:65534 >"$root/etc/passwd"
printf '%s\n' root:x:0: vipd:x:8112:root vipd-commands:x:8113: vipd-monitor:x:8114:vipd nogroup:x:65534: >"$root/etc/group"
touch "$root/etc/hosts" "$root/etc/resolv.conf"

tar -C "$root" --sort=name --owner=0 --group=0 --numeric-owner -cf "$stage/layer.tar" .
umoci init --layout "$oci"
umoci new --image "$oci:$version"
umoci raw add-layer --image "$oci:$version" "$stage/layer.tar"
umoci config --image "$oci:$version" --config.entrypoint /usr/bin/vipd --config.env PATH=/usr/bin \
    --config.label org.opencontainers.image.title=vipd --config.label "org.opencontainers.image.version=$version"
umoci gc --layout "$oci"

# containerd and Podman take the name from the index, and Docker from a manifest of its own.
name=localhost/vipd:$version
jq --arg name "$name" '.manifests[0].annotations["io.containerd.image.name"] = $name' "$oci/index.json" >"$stage/index"
mv "$stage/index" "$oci/index.json"
blob='def blob: "blobs/" + (.digest | sub(":"; "/"));'
jq --arg name "$name" "$blob"'[{Config: (.config | blob), RepoTags: [$name], Layers: (.layers | map(blob))}]' \
    "$oci/$(jq -r "$blob .manifests[0] | blob" "$oci/index.json")" >"$oci/manifest.json"

mkdir -p "$out"
tar -C "$oci" --sort=name --owner=0 --group=0 --numeric-owner --mode=a+rX -cf "$out/vipd-$version.oci.tar" \
    oci-layout index.json manifest.json blobs
echo "$out/vipd-$version.oci.tar"
