name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        # A job may take six hours at most. The seeds depend on the commit and the date.
        parts:
          - platforms selftest fuzz
          - long
          - mutants
          - bench measurements upgrade
          - suites busy
          - power what_if verdicts engines
          - chaos fleet homes long_jobs limits alarms
          - hundred thousand report
          - swarm
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      # In a container the clone belongs to another user, which git refuses.
      - run: git config --global safe.directory "$PWD"
      - name: Install Rust and Python
        run: .ci/run format && echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: .ci/nightly --hours 5 --parts "${{ matrix.parts }}"
      - uses: actions/upload-artifact@v4
        if: ${{ failure() }}
        with:
          name: nightly-${{ strategy.job-index }}
          path: |
            target/nightly/report.md
            target/nightly/nightly.log
            target/nightly/cases
