#!/bin/sh
# Builds vipd and vipctl so that they start with an old glibc, whatever this machine has:
# portable.sh release|dev [PROCESSOR]. Only the last link differs from `cargo build`, so all else is
# reused. With a processor, such as aarch64, they are built for that one, in a directory of its own.
#
# The linker is that of zig, which knows the symbols of every glibc. It is installed below target/.
set -eu
cd "$(dirname "$0")/.."
ZIG_VERSION=0.14.1

profile=$1 processor=${2:-}
venv=$PWD/target/zig-$ZIG_VERSION
if ! "$venv/bin/python" -m ziglang version >/dev/null 2>&1; then
    echo "Installing zig $ZIG_VERSION from PyPI into $venv" >&2
    python3 -m venv --clear "$venv" || {
        echo "That needs Python with venv. On Debian: apt install python3-venv" >&2
        exit 1
    }
    "$venv/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: "ziglang==$ZIG_VERSION"
fi

export VIPD_ZIG_VENV="$venv" VIPD_ZIG_TARGET ZIG_GLOBAL_CACHE_DIR="$venv/cache" ZIG_LOCAL_CACHE_DIR="$venv/cache"
VIPD_ZIG_TARGET=${processor:-$(uname -m)}-linux-gnu.$(scripts/glibc.sh)
if [ -n "$processor" ]; then
    export CARGO_BUILD_TARGET="$processor-unknown-linux-gnu"
    # Parts of the library ring are written in C.
    export "CC_${processor}_unknown_linux_gnu=$PWD/scripts/zig-cc.sh" "AR_${processor}_unknown_linux_gnu=ar"
fi
for program in vipd vipctl; do
    # shellcheck disable=SC2086 # cargo may have options
    ${CARGO:-cargo} rustc --locked --profile "$profile" --package vipd --bin "$program" -- \
        -C linker="$PWD/scripts/zig-cc.sh"
done
