#!/bin/sh
# Makes the Debian package of an earlier release from the git history, and prints its path:
# old-package.sh [COMMIT], by default the last release. `--commit` only prints the commit of that one.
# The first run takes minutes; the result is kept in target/releases/COMMIT.
set -eu
cd "$(dirname "$0")/.."

last=$(sed -n 's/^pub const LAST_RELEASE: .*"\(.*\)";$/\1/p' netns-tests/src/support/guide.rs)
[ "${1:-}" != --commit ] || exec echo "$last"

# Gives a new build the libraries that this checkout has built. Cargo takes those that still fit.
copy_libraries() { # DIRECTORY
    [ -d target/debug/deps ] || return 0
    mkdir -p "$1/debug"
    (cd target/debug && tar -c --format=posix --exclude='*vipd*' --exclude='*netns*' .fingerprint build deps/lib* deps/*.d) |
        tar -C "$1/debug" -x
}

commit=${1:-$last}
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
        copy_libraries "$work/target"
        # With an example, the libraries get the features that they have in tests.
        # shellcheck disable=SC2086 # cargo may have options
        (cd "$work" && CARGO_TARGET_DIR=$work/target CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
            ${CARGO:-cargo} build --locked --config scripts/unoptimised.toml --workspace \
            --bin vipd --bin vipctl --example demo >&2) || {
            echo "The release $commit could not be built, so no upgrade can be tested. The errors are above." >&2
            exit 1
        }
        mv "$work/target/debug/vipd" "$work/target/debug/vipctl" "$kept"
    fi
    # The release packs itself, with its own units and scripts. Compression would only take time.
    made=$(DPKG_DEB_COMPRESSOR_TYPE=none "$work/scripts/package.sh" deb "$kept" "$work/made")
    mv "$made" "$kept/vipd.deb"
fi
echo "$kept/vipd.deb"
