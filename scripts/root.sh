#!/bin/sh
# Fails early, with instructions, if the rights for a target are missing. Usage: scripts/root.sh TARGET
if [ "$(id -u)" -ne 0 ]; then
    cat >&2 <<EOF
make $1 needs root, because it makes network namespaces. It changes nothing
outside of them, and deletes them at the end. Run:

    sudo -E env "PATH=\$PATH" make $1
EOF
    exit 1
fi
if ! ip=$(command -v ip) || [ -z "$ip" ]; then
    exit 0 # make installs it next
fi
name=vipd-root-check-$$
if ! "$ip" netns add "$name" 2>/dev/null; then
    echo "make $1: root may not make network namespaces here. If this is a container," >&2
    echo "start it with --privileged." >&2
    exit 1
fi
"$ip" netns del "$name"
