# One job of nightly.yml.
name: nightly parts

on:
  workflow_call:
    inputs:
      parts:
        description: Parts of .ci/nightly.
        type: string
        required: true

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1
  PARTS: ${{ inputs.parts }}

jobs:
  run:
    runs-on: ubuntu-24.04
    # The parts get 300 minutes. The rest is for the tools, the builds that parts share, and the report.
    timeout-minutes: 355
    container:
      # The same as in test.yml.
      image: golang:1.27.5-bookworm
      options: --privileged --init --shm-size 1g --ulimit nofile=65536
      volumes:
        - /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v6.1.0
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/prepare-runner
      # The kernel loads the other modules by itself when they are first used.
      - name: Let Kubernetes filter what passes its bridge
        if: ${{ contains(inputs.parts, 'engines') }}
        run: apt-get update -qq && apt-get install -y -qq kmod && modprobe br_netfilter
      - name: Install Rust, Python and iproute2
        run: .ci/run format
      - run: .ci/nightly --parts "$PARTS"
      - name: Show the report
        if: ${{ !cancelled() }}
        run: cat target/nightly/report.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v6.0.0
        if: ${{ failure() }}
        with:
          name: nightly ${{ inputs.parts }}
          # A job that is run again must not fail on the artifact of its first attempt.
          overwrite: true
          path: |
            target/nightly/report.md
            target/nightly/nightly.log
            target/nightly/cases
