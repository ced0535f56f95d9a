name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The slow tier runs weekly.
  schedule:
    - cron: "0 3 * * 0"
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 240 || 90 }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install 1.100 --profile default && rustup default 1.100
      - name: Make room for the build and PyTorch
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: actions/cache@v4
        with:
          path: ~/.cache/fleetune-ci
          key: dependencies-${{ hashFiles('Cargo.toml', 'Cargo.lock') }}
      - if: github.event_name != 'schedule'
        run: .ci/run
      # Root installs packages, and creates the namespaces of a fleet of several machines.
      - if: github.event_name == 'schedule'
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run tests optimised
