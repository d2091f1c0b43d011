#!/usr/bin/env bash
# Runs the conformance and differential suites in a copy of the tree whose default is TcpMode::Only.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR=$PWD/target/tcp_suites
copy=$CARGO_TARGET_DIR/tree
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z | tar -c --null -T - | tar -x -C "$copy"
cd "$copy"

sed -i 's/tcp: TcpMode::Off,/tcp: TcpMode::Only,/' src/proto/config.rs
grep -q 'tcp: TcpMode::Only,' src/proto/config.rs
# The kernel's listener has the TCP port, so give aqueduct another.
sed -i -E 's/\b(Listener::bind|Stream::connect)\(address\)/\1((address.ip(), address.port() - 10_000))/' \
    tests/api/differential/sequence.rs
timeout 1500 cargo test --test api -- conformance:: differential::
