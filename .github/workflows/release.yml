name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: write

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100.1 --profile minimal --target x86_64-unknown-linux-musl && rustup default 1.100.1
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring mmdebstrap musl-tools
      - run: packaging/build.sh target/packages
      - name: Check that the tag names this version
        run: test -f "target/packages/aqueduct_${GITHUB_REF_NAME#v}_amd64.deb"
      - run: sudo tests/shell/cli_package.sh target/packages
      - name: Attach the packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --notes 'See CHANGELOG.md.'
          gh release upload "$GITHUB_REF_NAME" target/packages/*
