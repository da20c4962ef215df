#!/bin/sh
# Makes the Debian package of an earlier release from the git history, and prints its path:
# old-package.sh [COMMIT], by default the last release.
# The first run takes minutes; the result is kept in target/releases/COMMIT.
set -eu
cd "$(dirname "$0")/.."

commit=${1:-$(sed -n 's/^pub const LAST_RELEASE: .*"\(.*\)";$/\1/p' netns-tests/src/support/guide.rs)}
kept=$PWD/target/releases/$commit
if [ ! -e "$kept/vipd.deb" ]; then
    # Whoever builds a checkout trusts it already, also root in the checkout of a user.
    repository() { git -c safe.directory="$PWD" "$@"; }
    if [ ! -e .git ] || ! repository cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "Cannot build the release $commit: this copy of vipd does not have that commit." >&2
        echo "In a shallow clone, run 'git fetch --unshallow'. Instead of an archive, use a clone." >&2
        exit 1
    fi
    mkdir -p "$kept"
    work=$(mktemp -d "$kept/work.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 130' INT TERM HUP
    repository archive --output "$work/source.tar" "$commit"
    tar -C "$work" -xf "$work/source.tar"
    if [ ! -x "$kept/vipd" ] || [ ! -x "$kept/vipctl" ]; then
        echo "Building the release $commit, which takes some minutes" >&2
        # shellcheck disable=SC2086 # cargo may have options
        (cd "$work" && CARGO_TARGET_DIR=$work/target CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
            ${CARGO:-cargo} build --locked --config scripts/unoptimised.toml --package vipd --bins >&2)
        mv "$work/target/debug/vipd" "$work/target/debug/vipctl" "$kept"
    fi
    # The release packs itself, with its own units and scripts. Compression would only take time.
    made=$(DPKG_DEB_COMPRESSOR_TYPE=none "$work/scripts/package.sh" deb "$kept" "$work/made")
    mv "$made" "$kept/vipd.deb"
fi
echo "$kept/vipd.deb"
