#!/bin/sh
# Compiles crates/linux/src/gate/gate.bpf.c to crates/linux/src/gate/gate.bpf.o with clang.
# --check compiles it to another file, and fails if the object in the tree does not match the
# source. It compares what is loaded into the kernel (instructions, relocations, maps, licence and
# symbols), not the whole file.
set -eu
cd "$(dirname "$0")/.."

SOURCE=crates/linux/src/gate/gate.bpf.c
OBJECT=crates/linux/src/gate/gate.bpf.o

# Version 14 is in Debian 12. Another version may generate other instructions.
tool() {
    for name in "$1-14" "$1" /usr/lib/llvm-*/bin/"$1"; do
        if command -v "$name" >/dev/null 2>&1; then
            echo "$name"
            return
        fi
    done
    echo "$1 is missing; it is in the Debian packages clang and llvm: sudo make deps" >&2
    exit 1
}

CLANG=$(tool clang)

# build OUTPUT. Every supported kernel can run the instructions of -mcpu=v1.
build() {
    "$CLANG" -target bpf -mcpu=v1 -O2 -std=gnu11 -Wall -Wextra -Werror -fno-ident \
        -fno-addrsig -g0 -c "$SOURCE" -o "$1"
}

# content OBJECT. Prints it without the line that has the name of the file.
content() {
    "$(tool llvm-objdump)" --no-show-raw-insn --full-contents --reloc --syms \
        --section classifier/in --section classifier/out --section classifier/clock \
        --section maps --section license "$1" | grep -v 'file format'
}

case "${1:-}" in
'')
    build "$OBJECT"
    ;;
--check)
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    build "$scratch/gate.bpf.o"
    if cmp -s "$OBJECT" "$scratch/gate.bpf.o"; then
        exit 0
    fi
    content "$OBJECT" >"$scratch/tree"
    content "$scratch/gate.bpf.o" >"$scratch/source"
    if ! diff -u "$scratch/tree" "$scratch/source" >"$scratch/differences"; then
        head -n 20 "$scratch/differences" >&2
        echo "$OBJECT does not match $SOURCE ($("$CLANG" --version | head -n 1)): run $0" >&2
        exit 1
    fi
    ;;
*)
    echo "usage: $0 [--check]" >&2
    exit 2
    ;;
esac
