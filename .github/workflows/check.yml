# The lints and the tests for every change. release.yml also runs them for a tag.
name: check

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  check:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The tests install Debian's packages, and make network namespaces.
      image: rust:1-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lints
            command: rustup component add clippy rustfmt && cargo fmt --all --check && .ci/lint
          - name: tests
            command: tests/run --all
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: apt-get update && apt-get install -y python3-venv
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: ${{ matrix.command }}

  macos:
    name: demo on macOS
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: cargo run --bin dsd -- demo
      - name: A command runs under a lock
        run: |
          cargo build --bin dsd --bin dsctl
          target/debug/dsd dev &
          target/debug/dsctl cluster wait --for all-up --timeout 60s
          target/debug/dsctl lock run smoke -- true
