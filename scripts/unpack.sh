#!/bin/sh
# Unpacks packages of Debian with all that they depend on, unless DIRECTORY has them already:
# unpack.sh DIRECTORY RELEASE ARCHITECTURE PACKAGE...
#
# It needs no root and installs nothing. apt gets its own lists, so this machine may have another
# release or architecture.
set -eu
MIRROR=http://deb.debian.org
KEYS=/usr/share/keyrings/debian-archive-keyring.gpg

dir=$(realpath -m "$1") release=$2 architecture=$3
shift 3
wanted="$* of Debian $release for $architecture"
[ "$(cat "$dir/.unpacked" 2>/dev/null)" != "$wanted" ] || exit 0
if [ -e "$dir" ] && [ ! -e "$dir/.unpacked" ]; then
    echo "$dir was not made by $0, so it is not replaced. Remove it, or name another directory." >&2
    exit 1
fi
if ! command -v apt-get >/dev/null || [ ! -e $KEYS ]; then
    echo "Cannot get $wanted: that needs apt-get and the package debian-archive-keyring." >&2
    exit 1
fi

echo "Unpacking $wanted into $dir" >&2
work=$dir.partial
rm -rf "$work"
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/archives/partial" "$work/root"
echo "deb [signed-by=$KEYS] $MIRROR/debian $release main" >"$work/sources.list"
# A recent Rust is only among the security updates.
if [ "$release" = bookworm ]; then
    echo "deb [signed-by=$KEYS] $MIRROR/debian-security $release-security main" >>"$work/sources.list"
fi

apt() {
    apt-get -qq -o Dir::State="$work" -o Dir::State::status=/dev/null -o Dir::Cache="$work" \
        -o Dir::Etc::sourcelist="$work/sources.list" -o Dir::Etc::sourceparts=- \
        -o APT::Architecture="$architecture" -o APT::Architectures="$architecture" \
        -o APT::Sandbox::User=root -o Debug::NoLocking=true "$@" >&2
}
apt --error-on=any update
apt install --download-only --no-install-recommends "$@"
for package in "$work"/archives/*.deb; do
    dpkg-deb --extract "$package" "$work/root"
done
echo "$wanted" >"$work/root/.unpacked"
rm -rf "$dir"
mv "$work/root" "$dir"
