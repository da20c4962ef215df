#!/bin/sh
# Fails, with the reason and the remedy, if the privileges for the lab are missing: root.sh COMMAND.
# COMMAND is what the user typed.
if [ "$(id -u)" -ne 0 ]; then
    echo "Only root can make the network namespaces of the lab. Run: sudo -E env \"PATH=\$PATH\" $1" >&2
    exit 1
fi

# Root of a user namespace can make the namespaces, but cannot mount the file system of the gate.
if ! refusal=$(unshare --net --mount mount -t bpf bpf /tmp 2>&1); then
    echo "Root may not make network namespaces or use BPF here ($(echo "$refusal" | head -1))." >&2
    echo "Run $1 in a virtual machine, or in a container that root started with --privileged." >&2
    exit 1
fi
