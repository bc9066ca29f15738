name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      only_fixed:
        description: Leave out fresh seeds and benchmarks.
        type: boolean
        required: true

permissions:
  contents: read

# The time limits in .ci/nightly add up to 300 minutes at most for each line of these lists.
jobs:
  # These check the same each time, so they decide a release.
  fixed:
    strategy:
      fail-fast: false
      matrix:
        parts:
          - platforms selftest report upgrade
          - long
          - mutants
          - suites busy waits
          - power what_if verdicts engines
          - homes limits long_jobs alarms
    uses: ./.github/workflows/nightly-parts.yml
    with:
      parts: ${{ matrix.parts }}

  # The seeds depend on the date, and the benchmarks on the runner's neighbours. A failure only fails the night.
  reports:
    if: ${{ !inputs.only_fixed }}
    strategy:
      fail-fast: false
      matrix:
        parts:
          - bench measurements fuzz
          - chaos fleet
          - hundred thousand
          - swarm
    uses: ./.github/workflows/nightly-parts.yml
    with:
      parts: ${{ matrix.parts }}
