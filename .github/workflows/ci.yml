# Calls the same make targets as .ci/run.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # A new advisory can concern a dependency that has not changed.
  schedule:
    - cron: "0 5 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: "0"

jobs:
  # These run as an ordinary user, so `test-unit` fails here if one of its tests needs root.
  user:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        target: [lint, deny, test-unit]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the Rust version of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"
      - run: make ${{ matrix.target }}
      # This needs the database of RustSec, so .ci/run, which must work offline, leaves it out.
      - if: matrix.target == 'deny'
        run: scripts/deny.sh advisories

  # The tests install packages of Debian 12, make network namespaces and load BPF programs. Some mount
  # a freezer of cgroup version 1, which a private cgroup namespace forbids.
  root:
    name: make test test-more
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make --keep-going test test-more
        env:
          VIPD_REQUIRE_LAB: "1"
