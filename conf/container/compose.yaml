# vipd with Docker Compose, the same on every host. For Podman, use vipd.container. See containers.md.
services:
  vipd:
    image: localhost/vipd:0.9.0
    container_name: vipd
    restart: always
    network_mode: host
    # vipd finds its node by the host's name.
    uts: host
    read_only: true
    cap_drop: [ALL]
    # SETUID and SETGID are given up at the start. SYS_NICE and IPC_LOCK keep renewals on time under load.
    cap_add: [NET_ADMIN, NET_RAW, BPF, SETUID, SETGID, SYS_NICE, IPC_LOCK]
    # SELinux does not let a confined container use BPF.
    security_opt: ["no-new-privileges:true", "label=disable"]
    healthcheck: {test: [CMD, /usr/lib/vipd/health], interval: 10s}
    stop_grace_period: 45s
    tmpfs: [/tmp]
    volumes:
      - /etc/vipd:/etc/vipd
      - /var/lib/vipd:/var/lib/vipd
      # The votes and the gate must outlast the container, but not a boot.
      - /run/vipd:/run/vipd
      - /sys/fs/bpf/vipd:/run/vipd-bpf
