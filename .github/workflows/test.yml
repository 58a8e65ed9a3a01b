name: Test

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"
  CARGO_INCREMENTAL: "0"

jobs:
  cargo:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - if: runner.os == 'Linux'
        run: .ci/setup build
      - if: runner.os == 'macOS'
        run: brew install protobuf@21 && brew link --force protobuf@21
      - run: cargo build --locked
      - if: runner.os == 'Linux'
        run: cargo test --locked --no-fail-fast
      # The tests that start real processes need Linux.
      - if: runner.os == 'macOS'
        run: cargo test --locked --no-fail-fast --workspace --exclude cairn-server --exclude cairn-jepsen

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: make deny
      - run: cargo deny --locked --workspace check advisories
