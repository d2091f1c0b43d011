#!/usr/bin/env bash
# Removes each safety mechanism of chain replication in a copy of the tree, and checks that the
# tests notice.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CLUSTER_SEEDS=10 CARGO_TARGET_DIR=$PWD/target/mutations
copy=$CARGO_TARGET_DIR/tree
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z | tar -c --null -T - | tar -x -C "$copy"
cd "$copy"

# mutate NAME FILE SED_SCRIPT TEST_FILTER... A filter with `tests::` selects a unit test.
mutate() {
    local file=src/chain/$2 filter target tier
    sed -i.original "$3" "$file"
    ! cmp -s "$file" "$file.original" || { echo "error: '$1' no longer matches $file" && exit 1; }
    for filter in "${@:4}"; do
        target=(-p aqueduct-chain --lib)
        [[ $filter == *tests::* ]] || target=(-p aqueduct-clusters --test clusters) filter=chain::$filter
        cargo test --quiet "${target[@]}" --no-run 2>build.log || { cat build.log && exit 1; }
        # Only the full tier's model has a middle replica.
        tier=()
        [[ $filter != chain::model:: ]] || tier=(AQUEDUCT_FULL=1)
        timeout 600 env "${tier[@]}" cargo test "${target[@]}" "$filter" >test.log 2>&1 || true
        grep -q '^test result: FAILED' test.log || { echo "error: $filter misses: $1" && exit 1; }
        echo "without $1, $filter fails: $(grep -m1 -A1 'panicked at' test.log | tail -n 1 | cut -c1-70)"
    done
    cat "$file.original" >"$file"
}

mutate "the lease check" replica.rs 's/now < self.lease_until/now < Time::MAX/' \
    model:: simulation::an_isolated_replica
mutate "the wait for the lease" node/lease.rs \
    's/extend_lease(view.lost_at())/extend_lease(view.lost_at() + shared.config.lease * 3)/' \
    failover::an_isolated_replica
mutate "the epoch check" replica.rs 's/if epoch != self.epoch {/if false {/' \
    simulation::a_delayed_write
mutate "retransmission" replica.rs 's/= (self.needed_after(), 0);/= (self.last(), 0);/' \
    model:: simulation::no_write_is_lost
mutate "the handover to a joiner" replica.rs \
    's/true => Transfer::Yielding(committed)/true => Transfer::CatchingUp(committed)/
     s/Some(Transfer::Yielding(index)) if index >= self.committed()/Some(Transfer::CatchingUp(_))/' \
    simulation::
mutate "the stable index" replica.rs 's/durable.min(self.upstream)/durable/' model::
mutate "the boot clock" node/clock.rs 's/.max(Time::ZERO + since_origin)//' clock::tests::

# Recovery
mutate "the length check" history.rs 's/return Some(false);/return Some(true);/' recovery::
mutate "the branch check" history.rs 's/.branch? == position.branch?/.branch? >= position.branch? * 0/' \
    recovery::
mutate "new branches" replica.rs 's/self.has_branch = false/self.has_branch = true/' recovery::
mutate "the wait for later replicas' marks" replica/recorded.rs \
    's/own.min(self.recorded.successor)/own/' recovery::
mutate "the wait for the own mark" replica/recorded.rs \
    's/self.recorded.own.min(self.committed())/self.committed()/' recovery::
mutate "the stored commit index" replica/join.rs 's/committed.min(replica.last())/0/' recovery::
mutate "keeping doubtful writes" history.rs 's/=> Overlap::Committed/=> Overlap::All/' \
    recovery::a_write_without_a_response failover::a_removed_head
mutate "dropping uncommitted writes" history.rs 's/\[self.committed, self.last\]/[self.last, self.last]/' \
    recovery::uncommitted
mutate "the check of a member's predecessor" replica/join.rs 's/match is_ahead || is_behind/match false/' \
    recovery::running
mutate "the check for an earlier record" membership.rs 's/self == earlier ||/true ||/' recovery::running
mutate "the stamp of each epoch" replica/join.rs 's/(self.role.is_member() || has_caught_up)/has_caught_up/' \
    recovery::the_advice
mutate "the stamp only after catching up" replica/join.rs \
    's/(self.committed() >= source.committed)/true/' recovery::the_advice
mutate "the session check" replica/join.rs 's/if !snapshot.may_follow(&self.state)/if false/' \
    recovery::sessions
mutate "distrust of old records" history.rs 's/ && index > self.unreliable//' history::tests::
mutate "the refusal" node/disk/join.rs 's/if self.shared.config.accept_loss != Some(conflict.loss())/if false/' \
    directories::a_replica_keeps
mutate "marking commits in advance" replica/join.rs 's/.max(self.promised)//' replica::tests::
mutate "the wait for marked writes" replica.rs 's/self.promised == 0/true/' replica::tests::
mutate "resuming a move" storage.rs 's/files::resume_move(directory)?/None/' storage::tests::
mutate "moving data aside" node/disk/join.rs 's/Overlap::All => return/Overlap::All | Overlap::Conflict(_) => return/' \
    directories::a_replica_keeps
mutate "catching up from the log" replica/join.rs 's/if self.owes_state() &&/if false \&\&/' \
    recovery::uncommitted

# Restarts
mutate "the wait for the other members" membership/restart.rs 's/if !others.is_empty() {/if false {/' \
    recovery::old_copies restarts::a_copy_from
mutate "the watermark" membership/restart.rs 's/watermark.map_or(0, |it| it.committed)/0/' restarts::any_current
mutate "holding responses" node/watermark.rs 's/core.holds_responses |= watermark.is_final;//' \
    restarts::a_write_after
mutate "the name of a recovery" node/lease.rs \
    's/loss == shared.config.recover/shared.config.recover.is_some()/' restarts::a_named

# Progress
mutate "the disk timeout" watchdog.rs 's/if is_listed &&/if false \&\&/' \
    progress::a_member_with progress::a_hung_joiner failover::a_joiner_that_hangs
mutate "patience with a slow disk" watchdog.rs 's/(self.disk, now, 7)/(self.disk, now, 4)/' progress::a_slow
mutate "the predecessor timeout" watchdog.rs 's/(self.predecessor, now, 6)/(None, now, 6)/' \
    progress::writes_resume
mutate "the check for a bypass" watchdog.rs 's/is_some_and(has_no_bypass)/is_some_and(|_| false)/' \
    progress::only_a_member
mutate "leaving when both links are silent" watchdog.rs 's/(self.predecessor, now, 3)/(None, now, 3)/' \
    progress::only_a_member
mutate "timeouts across epochs" watchdog.rs 's/known.map_or(now, |it| it.heard_at)/now/' \
    progress::changes_elsewhere
mutate "the probe before joining again" watchdog.rs 's/self.failures > 0/false/' progress::only_a_member
mutate "the wait for a hung disk" watchdog.rs 's/ && !self.has_waited(self.disk, now, 2)//' \
    progress::a_member_with
mutate "the backoff" watchdog.rs 's/now >= self.retry_at && //' progress::a_replica_that_always
