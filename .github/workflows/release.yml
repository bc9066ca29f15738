name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  nightly:
    uses: ./.github/workflows/nightly.yml
    with: { only_fixed: true }

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # Debian 12 with git and rustup. `deploy/release` installs the rest.
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v6.1.0
        with:
          fetch-depth: 0
          persist-credentials: false
      # In a container the clone belongs to another user, which git refuses.
      - run: git config --global safe.directory "$PWD"
      - run: deploy/release
      - uses: actions/upload-artifact@v6.0.0
        with: { name: release-page, path: target/release-page, if-no-files-found: error }

  # The only job that may write. It runs no code of the repository.
  publish:
    needs: [test, nightly, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7.0.0
        with: { name: release-page }
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
