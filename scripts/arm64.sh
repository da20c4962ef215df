#!/bin/sh
# Makes the Debian package and the archive for arm64, and prints their paths: arm64.sh OUT.
# What an x86-64 machine lacks for that is unpacked from Debian 12 below target/arm64.
set -eu
out=${1:?usage: arm64.sh OUT}
cd "$(dirname "$0")/.."
TARGET=aarch64-unknown-linux-gnu
BUILD=target/$TARGET/release
TOOLS=$PWD/target/arm64

# A standard library works only with the compiler that built it, so both come from Debian.
use_rust_of_debian() {
    scripts/unpack.sh "$TOOLS/rustc" bookworm amd64 rustc-web
    scripts/unpack.sh "$TOOLS/std" bookworm arm64 libstd-rust-web-dev
    ln -sfn "../../../../std/usr/lib/rustlib/$TARGET" "$TOOLS/rustc/usr/lib/rustlib/$TARGET"

    # Only the compiler gets this path, which would break a Python that has its own libpython.
    # This machine's libraries come first, because its loader needs its own glibc.
    export RUSTC="$TOOLS/rustc/run"
    cat >"$RUSTC" <<'END'
#!/bin/sh
export LD_LIBRARY_PATH="/lib/x86_64-linux-gnu:/usr/lib/x86_64-linux-gnu:${0%/*}/usr/lib/x86_64-linux-gnu"
exec "${0%/*}/usr/bin/rustc" "$@"
END
    chmod +x "$RUSTC"
}

(
    if [ ! -d "$("${RUSTC:-rustc}" --print target-libdir --target $TARGET)" ]; then
        echo "Your Rust cannot build for arm64, so Debian's is used. To use yours, run: rustup target add $TARGET" >&2
        use_rust_of_debian
    fi
    scripts/portable.sh release aarch64
)
scripts/glibc.sh $BUILD/vipd $BUILD/vipctl

# vipctl writes its own manual pages and completions, so it has to run here.
if [ "$(uname -m)" != aarch64 ]; then
    scripts/unpack.sh "$TOOLS/emulator" bookworm amd64 qemu-user-static
    scripts/unpack.sh "$TOOLS/libc" bookworm arm64 libc6
    export EMULATOR="$TOOLS/emulator/usr/bin/qemu-aarch64-static" QEMU_LD_PREFIX="$TOOLS/libc"
fi
scripts/package.sh deb $BUILD "$out" arm64
scripts/package.sh tar $BUILD "$out" aarch64
