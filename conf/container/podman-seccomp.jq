# Podman's filter, but with bpf(2), for versions that allow it only with SYS_ADMIN. Podman 5.4 does not need this.
#   jq -f podman-seccomp.jq /usr/share/containers/seccomp.json >/etc/containers/vipd-seccomp.json
.syscalls |= map(.names -= ["bpf"] | select(.names != [])) + [{names: ["bpf"], action: "SCMP_ACT_ALLOW"}]
