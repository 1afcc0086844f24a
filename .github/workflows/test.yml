name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "43 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  cargo-test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --workspace --locked --no-fail-fast

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo build --locked -p loadgen -p mock-portal
      - run: target/debug/loadgen sim steady
      - run: target/debug/loadgen run steady --agents 100 --shards 2

  # The tiers that need no privileges. Their system packages are Debian's. One job for all of them would exceed its limit.
  tiers:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        tiers:
          - format tidy lint python-lint workflows deny doc
          - manual vectors python-client hostile-requests dashboards fuzz mutants mutation-tool main-job
          - own-portal front-ends findings own-agent shipped-scenarios
          - tutorials git-dependency binstall macos
          - cluster
    container:
      image: rust:1.95-bookworm
      options: --init --shm-size=2g
    steps:
      - uses: actions/checkout@v5
      - name: Install system packages
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends \
            chromium chromium-driver jq libfaketime nginx-light openssl prometheus prometheus-alertmanager prometheus-node-exporter python3-venv
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ strategy.job-index }}
          cache-directories: /opt/xtask-tools
      - run: cargo xtask test --ci --tools /opt/xtask-tools ${{ matrix.tiers }}

  # The tiers that need root. `dist` runs the release workflow's build, in its container, and then uses its files.
  privileged:
    if: github.event_name != 'pull_request'
    strategy:
      fail-fast: false
      matrix:
        tiers:
          - real-node
          - firmware-smoke firmware
          - dist
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.95-bookworm
      options: --init --privileged
      volumes: [/var/lib/docker]
    env:
      # The tests listen on the gateway of a Docker network, so they need a daemon in this container.
      DOCKER_HOST: unix:///run/own-docker.sock
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - name: Install system packages
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends docker.io jq mmdebstrap openssl prometheus python3-venv \
            binutils cpio debian-archive-keyring dosfstools e2fsprogs erofs-utils gdisk iproute2 kmod mtools ovmf qemu-system-x86 xz-utils
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - name: Run the tiers
        run: |
          .github/start-docker
          cargo xtask test --ci ${{ matrix.tiers }}
