# Calls the same make targets as .ci/run, and every night `make test-all`.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # For `make test-all`, and because a new advisory can concern a dependency that has not changed.
  schedule:
    - cron: "0 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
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
        target: [lint, deny, test-unit, test-simulator]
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
      # The tests of upgrades build the last release from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: make --keep-going test test-more
        env:
          VIPD_REQUIRE_LAB: "1"

  all:
    name: make test-all
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
    steps:
      # The tests of upgrades build the earlier releases from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      # Kubernetes comes from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # The run ends before the job does, so that it can still print its summary.
      - run: timeout 340m make test-all
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: target/test-logs
