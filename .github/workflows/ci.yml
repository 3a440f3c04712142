name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests use Debian's packages, and some of them need root and namespaces.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    timeout-minutes: 60
    steps:
      - run: |
          apt-get update
          apt-get install -y --no-install-recommends bzip2 iproute2 systemd xz-utils
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
      - run: bash .ci/run

  # This is not part of .ci/run, because its result changes without a commit.
  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true # the toolchain that builds a release
          cache: false
      - run: make vulncheck
