name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: all, parts: "" }
          - { name: upgrade, parts: upgrade }
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # Debian 12 with git and Go. `.ci/run` installs the rest.
      image: golang:1.26-bookworm
      # Tests make namespaces of their own, and some wait for orphans to end.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      # In a container the clone belongs to another user, which git refuses.
      - run: git config --global safe.directory "$PWD"
      - run: .ci/run ${{ matrix.parts }}
