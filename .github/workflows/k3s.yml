name: k3s

on:
  push:
    branches: [main]
  pull_request:
    paths: ["agent/**", "e2e/cluster/**", "xtask/**", ".github/workflows/k3s.yml"]
  schedule:
    - cron: "43 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: k3s-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0
  RUSTUP_TOOLCHAIN: "1.95"
  # Change these together. A release lists its checksums in sha256sum-amd64.txt.
  K3S_VERSION: v1.36.3+k3s1
  K3S_SHA256: 2f98a9f8fe5782479ee2d54e70a1b10a7f6fd4cae8d38ed3098452dc6eed76b5

jobs:
  k3s:
    # This image already has systemd, D-Bus and containerd.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - name: Download k3s
        working-directory: ${{ runner.temp }}
        run: |
          curl --fail --silent --show-error --location --retry 3 --output k3s \
            "https://github.com/k3s-io/k3s/releases/download/${K3S_VERSION/+/%2B}/k3s"
          echo "$K3S_SHA256  k3s" | sha256sum --check --strict
          chmod +x k3s
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@v2
      - name: Run the tier as root
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "K3S_BIN=$RUNNER_TEMP/k3s" cargo xtask test --ci k3s
      - name: Let the cache read the build
        run: sudo chown --recursive "$USER" target "$HOME/.cargo"
