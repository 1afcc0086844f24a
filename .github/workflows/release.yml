name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    continue-on-error: ${{ endsWith(matrix.runner, '-arm') }}
    timeout-minutes: 180
    # The tools link glibc dynamically, so build them on Debian 12.
    container: rust:1.95-bookworm
    env:
      PBX_RELEASE_KEYS: ${{ vars.PBX_RELEASE_KEYS }}
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: .github/release build "$GITHUB_REF_NAME" dist
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  draft:
    needs: [advisories, build]
    # An arm64 build that timed out counts as cancelled. The download of the amd64 files decides instead.
    if: ${{ !cancelled() && needs.advisories.result == 'success' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v7
        with:
          name: ubuntu-24.04
          path: dist
      - uses: actions/download-artifact@v7
        with:
          pattern: "*-arm"
          path: dist
          merge-multiple: true
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          .github/release assemble "$GITHUB_REF_NAME" dist >notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
