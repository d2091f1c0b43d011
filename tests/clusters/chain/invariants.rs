//! The invariants that must hold after every step of a [`World`].

use aqueduct_chain::StateMachine;
use aqueduct_chain::internal::{Read, Replica};

use crate::chain::journal::Journal;
use crate::chain::world::{SESSION, World};

/// Checks all invariants, with reads of these keys.
pub(crate) fn check(world: &World, keys: &[u64]) {
    let visible = &world.visible;
    for replica in world.nodes.iter().flat_map(|it| &it.replica) {
        let (own, applied) = (replica.state().machine(), &visible.machine().applied);
        let common = own.applied.len().min(applied.len());
        assert!(
            own.applied[..common] == applied[..common],
            "committed histories differ"
        );
        assert!(replica.committed() <= replica.last());
        for key in keys
            .iter()
            .filter(|key| replica.read(world.now, key) == Ok(Read::Now))
        {
            assert_eq!(own.query(key), visible.machine().query(key), "a stale read");
        }
        if let Ok(version) = replica.version(world.now) {
            assert!(version.committed >= visible.index(), "a stale version");
        }
    }
    let mut predecessor = None;
    for member in &world.record.members {
        let node = &world.nodes[usize::try_from(member.id).unwrap()];
        let durable = node.disk.last();
        // A wiped disk is exempt. It lacks even the first write, and cannot restart the chain.
        assert!(
            durable >= visible.index() || durable == 0,
            "a committed write is not durable"
        );
        let running = node.replica.as_ref().filter(|_| node.lease == member.lease);
        if let Some((predecessor, successor)) = predecessor.zip(running) {
            check_prefix(predecessor, successor);
        }
        predecessor = running.or(predecessor);
    }
}

/// Checks that the successor's history is a prefix of the predecessor's, and that the predecessor
/// has committed no write that the successor lacks.
fn check_prefix(predecessor: &Replica<Journal>, successor: &Replica<Journal>) {
    assert!((predecessor.committed()..=predecessor.last()).contains(&successor.last()));
    let write_at = |index: u64| {
        let position = index.checked_sub(predecessor.committed() + 1)?;
        predecessor
            .uncommitted()
            .nth(usize::try_from(position).unwrap())
    };
    for (index, write) in (successor.committed() + 1..).zip(successor.uncommitted()) {
        assert!(
            write_at(index).is_none_or(|it| it == write),
            "the logs differ"
        );
    }
    for (index, set) in successor.state().machine().applied.iter().rev() {
        let Some(write) = write_at(*index) else { break };
        assert!(*write == set.write(SESSION), "the logs differ");
    }
}
