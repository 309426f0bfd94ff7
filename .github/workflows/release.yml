# A tag publishes the image and the packages. The logic is in docker/release, which `tests/run --docker` tests.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

jobs:
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
      - run: docker/release notes "$GITHUB_REF_NAME"

  check:
    needs: tag
    uses: ./.github/workflows/check.yml

  packages:
    needs: tag
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    # The programs must run on the image's Debian, whose C library is older than the runner's.
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y dpkg-dev help2man python3-venv
      - run: docker/package packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: packages/

  # A job of its own, because the container above has no Docker client.
  image:
    needs: packages
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: packages
      - run: tests/suites/packaging/packaged packages
      - run: docker/release image "$GITHUB_REF_NAME" packages
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.runner }}
          path: packages/

  publish:
    needs: [check, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: release-*
          path: built
      - run: docker/release publish "$GITHUB_REF_NAME" built/*
        env:
          GITHUB_TOKEN: ${{ secrets.GITHUB_TOKEN }}
