# The lints and the tests for every change; the packages for a tag.
name: check

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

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
            command: tests/run && tests/run --rest
          - name: licences
            command: tests/scripts/tool deny && cargo deny check
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: apt-get update && apt-get install -y python3-venv
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ${{ matrix.command }}

  packages:
    if: startsWith(github.ref, 'refs/tags/')
    needs: check
    # Its C library is older than that of Debian 12, in which the .deb is tried.
    runs-on: ubuntu-22.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get update && sudo apt-get install -y dpkg-dev help2man python3-venv
      - name: The tag is the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: docker/package packages
      - run: tests/suites/packaging/packaged packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: packages/
