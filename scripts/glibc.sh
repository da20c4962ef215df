#!/bin/sh
# glibc.sh PROGRAM...: fails if a program needs a newer glibc than the oldest that vipd supports.
# Without a program, prints that version.
set -eu
OLDEST=2.28

[ $# -gt 0 ] || echo "$OLDEST"
for program; do
    versions=$(readelf --version-info --wide "$program")
    # A version without a number, such as GLIBC_ABI_DT_RELR, sorts last: all of those are newer.
    needed=$(echo "$versions" | sed -n 's/.*Name: GLIBC_\([^ ]*\).*/\1/p' | sort -V | tail -1)
    if [ "$(printf '%s\n' "$OLDEST" "$needed" | sort -V | tail -1)" != "$OLDEST" ]; then
        echo "$program needs glibc $needed, so it would not start with $OLDEST." >&2
        echo "Build it with 'make portable'. 'objdump -T' shows the version of each symbol." >&2
        exit 1
    fi
done
