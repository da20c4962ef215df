#!/bin/sh
# The linker of portable.sh: zig's `cc`, without the options of rustc that only gcc knows.
set -eu

for word; do
    shift
    case $word in
    -B* | -fuse-ld=* | -Wl,--fix-cortex-a53-843419) ;;
    *) set -- "$@" "$word" ;;
    esac
done
exec "$VIPD_ZIG_VENV/bin/python" -m ziglang cc -target "$VIPD_ZIG_TARGET" "$@"
