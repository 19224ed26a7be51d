# Runs ./test.sh on x86-64 and arm64 for pushes and pull requests. The release workflow also calls it.
name: test

on:
  pull_request:
  push:
    branches: ["**"]
  workflow_call:
    inputs:
      mode:
        description: The argument of ./test.sh
        type: string

permissions:
  contents: read

concurrency:
  group: test-${{ github.workflow }}-${{ github.ref }}-${{ inputs.mode }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  RUSTUP_TOOLCHAIN: "1.95"
  MODE: ${{ inputs.mode }}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests of upgrades build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # The tests need root for namespaces and disks. Ubuntu has no package of Chromium, and with CI=true that would fail them.
      - name: Test
        run: |
          sudo env PATH="$PATH" CARGO_HOME="$HOME/.cargo" RUSTUP_HOME="$HOME/.rustup" RUSTUP_TOOLCHAIN="$RUSTUP_TOOLCHAIN" \
            CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CI=false ./test.sh "$MODE"
