name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  # Pinned, so that a new lint of a new Rust fails no change that has nothing to do with it.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: all, parts: "" }
          - { name: optimised, parts: optimised }
          - { name: upgrade, parts: upgrade }
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    # `.ci/run` may take an hour, and nothing is cached here.
    timeout-minutes: 120
    container:
      # Debian 12 with git and Go. `.ci/run` installs the rest.
      image: golang:1.27.5-bookworm
      # Tests make namespaces of their own, and some wait for orphans to end. Chromium needs more than Docker's 64 MB of
      # shared memory, and clusters need more than 1,024 open files.
      options: --privileged --init --shm-size 1g --ulimit nofile=65536
    env:
      NSQ_BIN_DIR: /opt/nsq
    steps:
      - uses: actions/checkout@v6.1.0
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/prepare-runner
      - run: tests/stock-nsq/install "$NSQ_BIN_DIR"
      - run: .ci/run ${{ matrix.parts }}

  macos:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6.1.0
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update --profile minimal "$RUSTUP_TOOLCHAIN"
      - name: The demo, as a new user runs it
        run: cargo run --locked -- cluster --nodes 3 --demo
      # Tests of packages that need Linux are marked, and are shown as ignored. The limit of open files is 256 at first.
      - name: Tests of all packages
        run: |
          ulimit -n 10240
          cargo test --locked --no-fail-fast --workspace --exclude grapevine
      - name: Tests of the program's modules
        if: ${{ !cancelled() }}
        run: |
          ulimit -n 10240
          cargo test --locked --package grapevine --package grapevine-node --package grapevine-tools --package grapevine-process --lib
      # The rest of tests/it relies on /proc, namespaces and LD_PRELOAD.
      - name: Tests with real processes
        if: ${{ !cancelled() }}
        run: "cargo test --locked --package grapevine --test it -- the_demo_ formats::"
