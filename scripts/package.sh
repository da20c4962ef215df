#!/bin/sh
# Makes a package of everything that `make install` installs: package.sh deb|rpm|tar BUILD OUT. BUILD
# has the programs. For a deb or an archive of programs that are not for this machine, a fourth argument
# names their architecture, and the variable EMULATOR a program that runs them.
set -eu

kind=$1 build=$2 out=$3 architecture=${4:-}
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
root=$stage/root
umask 022

make --silent install BUILD="$build" DESTDIR="$root" >/dev/null
install -Dm755 packaging/move-members "$root/usr/lib/vipd/move-members"
# strip knows only the programs of this machine. Others are release builds, which have no symbols.
[ -n "$architecture" ] || strip --strip-unneeded "$root/usr/bin/vipd" "$root/usr/bin/vipctl"
mkdir -p "$out"

if [ "$kind" = tar ]; then
    name=vipd-$version-${architecture:-$(uname -m)}
    # All directories are below usr/ and etc/, so that unpacking replaces no link such as /lib.
    tar -C "$root" --sort=name --owner=0 --group=0 --numeric-owner -czf "$out/$name.tar.gz" .
    echo "$out/$name.tar.gz"
    exit
fi

find "$root/usr/share/man" -type f -exec gzip -9n {} +

if [ "$kind" = rpm ]; then
    sed -n '/^ / s/^ //p' packaging/control.in >"$stage/DESCRIPTION"
    sed -e "s/@VERSION@/$version/" -e "s|@ROOT@|$root|" \
        -e "s/@SUMMARY@/$(sed -n 's/^Description: \(.\)/\u\1/p' packaging/control.in)/" \
        packaging/vipd.spec.in >"$stage/vipd.spec"
    for script in postinst prerm postrm; do
        sed -e 1d -e 's/%/%%/g' "packaging/$script" >"$stage/$script"
    done
    for part in DESCRIPTION postinst prerm postrm; do
        sed -i -e "/^@$part@$/ { r $stage/$part" -e 'd; }' "$stage/vipd.spec"
    done
    # Of the directories, only vipd's own belong to the package.
    find "$root" -mindepth 1 \( -type f -printf '/%P\n' \) -o \
        \( -path "$root/*/vipd" -o -path "$root/*/vipd/*" \) -printf '%%dir /%P\n' >>"$stage/vipd.spec"
    # The files stay as they are, and every version of rpm can unpack gzip.
    rpmbuild --quiet -bb --define "_topdir $stage/rpm" --define "_rpmdir $stage/made" \
        --define "_dbpath $stage/db" --define '__os_install_post %{nil}' --define 'debug_package %{nil}' \
        --define '_build_id_links none' --define '_binary_payload w6.gzdio' "$stage/vipd.spec" >&2
    made=$(find "$stage/made" -name '*.rpm')
    mv "$made" "$out"
    echo "$out/${made##*/}"
    exit
fi

architecture=${architecture:-$(dpkg --print-architecture)}
doc=$root/usr/share/doc/vipd
rm "$doc/LICENSE-MIT" "$doc/LICENSE-APACHE"
sed -E -i 's/\]\(LICENSE-[A-Z]+\)/](copyright)/g' "$doc/README.md"
sed -n '/^Permission/,$ { s/^$/./; s/^/ /; p; }' LICENSE-MIT >"$stage/mit"
sed -e "/@MIT@/ { r $stage/mit" -e 'd; }' packaging/copyright >"$doc/copyright"
# Tools of Debian need this form. The changes themselves are in CHANGELOG.md.
printf '%s\n\n%s\n\n%s\n' "vipd ($version) unstable; urgency=medium" \
    "  * See CHANGELOG.md for the changes." \
    " -- $(sed -n 's/^Maintainer: //p' packaging/control.in)  $(date -uR -r CHANGELOG.md)" >"$doc/changelog"
gzip -9n "$doc/changelog"

mkdir -p "$root/DEBIAN" "$stage/debian"
if scripts/glibc.sh "$root/usr/bin/vipd" "$root/usr/bin/vipctl" 2>/dev/null; then
    # dpkg-shlibdeps would ask for a version that has all their symbols where this machine has them.
    depends="libc6 (>= $(scripts/glibc.sh))"
else
    # The programs of the tests.
    : >"$stage/debian/control"
    depends=$(cd "$stage" && dpkg-shlibdeps -O "$root/usr/bin/vipd" "$root/usr/bin/vipctl" 2>/dev/null)
fi
sed -e "s/@VERSION@/$version/" -e "s/@ARCH@/$architecture/" \
    -e "s/@SIZE@/$(du -sk --exclude=DEBIAN "$root" | cut -f1)/" \
    -e "s/@DEPENDS@/${depends#shlibs:Depends=}/" packaging/control.in >"$root/DEBIAN/control"
for script in postinst prerm postrm; do
    install -m 755 "packaging/$script" "$root/DEBIAN/$script"
done
(cd "$root" && find usr -type f -printf '%P\0' | sort -z | (cd usr && xargs -0 md5sum) |
    sed 's|  |  usr/|') >"$root/DEBIAN/md5sums"
# Ubuntu would take zstd, which Debian 11 cannot unpack.
DPKG_DEB_COMPRESSOR_TYPE=${DPKG_DEB_COMPRESSOR_TYPE:-xz} dpkg-deb --root-owner-group --build "$root" "$out" >/dev/null
echo "$out/vipd_${version}_$architecture.deb"
