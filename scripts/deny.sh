#!/bin/sh
# Checks the licences and sources of all dependencies against deny.toml, or what the arguments name,
# such as `advisories`. If cargo-deny is missing, it is installed below target/: ready-made with
# micromamba, or else from source, which takes minutes.
set -eu
cd "$(dirname "$0")/.."
VERSION=0.19.0
CARGO=${CARGO:-cargo}

dir=$PWD/target/cargo-deny-$VERSION
PATH=$dir/bin:$PATH
if ! command -v cargo-deny >/dev/null; then
    echo "Installing cargo-deny $VERSION into $dir" >&2
    if ! command -v micromamba >/dev/null ||
        ! micromamba create --yes --quiet --prefix "$dir" --channel conda-forge "cargo-deny=$VERSION"; then
        $CARGO install --locked --debug --root "$dir" --version $VERSION cargo-deny
    fi
fi
[ $# -gt 0 ] || set -- licenses sources
$CARGO deny --locked --workspace check "$@"
