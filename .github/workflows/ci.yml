name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/run, .ci/full advisories]
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install 1.100.1 --profile default && rustup default 1.100.1
      # The tests create user and network namespaces, and loop devices.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ${{ matrix.command }}

  others:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
      - run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      # The tests of `platform_tests` in .ci/steps/platforms.sh. Other suites assume Linux.
      - run: 'cargo test --locked --workspace --test api conformance::'
      - if: ${{ !cancelled() }}
        run: 'cargo test --locked --workspace --test cli -- files:: logs:: metrics:: mismatch:: platforms:: trees:: tunnel::'
