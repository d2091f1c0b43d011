#!/usr/bin/env bash
# Removes each safety mechanism of chain replication in a copy of the tree, and checks that the
# tests notice.
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR=$PWD/target/mutations
copy=$CARGO_TARGET_DIR/tree
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z | tar -c --null -T - | tar -x -C "$copy"
cd "$copy"

# mutate NAME FILE SED_SCRIPT TEST_FILTER...
mutate() {
    local file=src/chain/$2 filter
    sed -i.original "$3" "$file"
    ! cmp -s "$file" "$file.original" || { echo "error: '$1' no longer matches $file" && exit 1; }
    cargo test --quiet --test chain --no-run 2>build.log || { cat build.log && exit 1; }
    for filter in "${@:4}"; do
        timeout 600 cargo test --test chain "$filter" >test.log 2>&1 || true
        grep -q '^test result: FAILED' test.log || { echo "error: $filter misses: $1" && exit 1; }
        echo "without $1, $filter fails: $(grep -m1 -A1 'panicked at' test.log | tail -n 1 | cut -c1-70)"
    done
    cat "$file.original" >"$file"
}

mutate "the lease check" replica.rs 's/now < self.lease_until/now < Time::MAX/' model:: simulation::h3
mutate "the wait for the lease" node/lease.rs \
    's/extend_lease(view.lost_at())/extend_lease(view.lost_at() + shared.config.lease * 3)/' \
    failover::h3
mutate "the epoch check" replica.rs 's/if epoch != self.epoch {/if false {/' simulation::h5
mutate "retransmission" replica.rs 's/= (self.log.base(), 0);/= (self.last(), 0);/' \
    model:: simulation::h2
mutate "the handover to a joiner" replica.rs \
    's/true => Transfer::HandingOver(committed)/true => Transfer::CatchingUp(committed)/
     s/Some(Transfer::HandingOver(index)) if index >= self.committed()/Some(Transfer::CatchingUp(_))/' \
    simulation::
mutate "the stable index" replica.rs 's/self.durable.min(self.upstream)/self.durable/' model::
