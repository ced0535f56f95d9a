# The README's two commands, on the platforms that the gate only imitates.
name: Platforms

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: cargo run -- demo
      - run: cargo test --workspace --no-fail-fast
        timeout-minutes: 60
        # Some tests read /proc, or start a fleet of several machines.
        continue-on-error: ${{ runner.os == 'macOS' }}
