#!/bin/sh
# The linker and cross compiler of portable.sh: zig's `cc`, without the options that it does not know.
set -eu

for word; do
    shift
    case $word in
    -B* | --target=* | -fuse-ld=* | -Wl,--fix-cortex-a53-843419) ;;
    *) set -- "$@" "$word" ;;
    esac
done
exec "$VIPD_ZIG_VENV/bin/python" -m ziglang cc -target "$VIPD_ZIG_TARGET" "$@"
