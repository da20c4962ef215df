# Podman's filter, but with bpf(2), which it allows only with SYS_ADMIN:
#   jq -f podman-seccomp.jq /usr/share/containers/seccomp.json >/etc/containers/vipd-seccomp.json
.syscalls |= map(.names -= ["bpf"] | select(.names != [])) + [{names: ["bpf"], action: "SCMP_ACT_ALLOW"}]
