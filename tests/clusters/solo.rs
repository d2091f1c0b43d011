//! Tests that other load would disturb. This module sorts last, so they delay no other test.

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::time::Duration;

use crate::kv::cluster::{Cluster, run_unguarded};

static MACHINE: RwLock<()> = RwLock::new(());

/// Keeps this module's tests from running. The helpers that run a cluster or a simulation call it.
pub(crate) fn share_machine() -> RwLockReadGuard<'static, ()> {
    MACHINE.read().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until no other test runs a cluster or a simulation, and keeps them from starting.
pub(crate) fn own_machine() -> RwLockWriteGuard<'static, ()> {
    // A blocking `write` would deadlock with a test that shares the machine twice.
    loop {
        match MACHINE.try_write() {
            Ok(guard) => return guard,
            Err(TryLockError::Poisoned(error)) => return error.into_inner(),
            Err(TryLockError::WouldBlock) => std::thread::park_timeout(Duration::from_millis(50)),
        }
    }
}

pub(crate) fn run_alone(test: impl Future<Output = ()> + Send + 'static) {
    let _alone = own_machine();
    run_unguarded(Box::pin(test));
}

/// Each waiting watch occupies a handler, but enough handlers must remain for Raft's RPCs.
#[test]
fn many_watches_do_not_starve_raft() {
    run_alone(async {
        let cluster = Cluster::start().await;
        let mut watching = tokio::task::JoinSet::new();
        for _ in 0..12 {
            let client = cluster.client().await;
            for _ in 0..200 {
                let client = client.clone();
                watching.spawn(async move {
                    loop {
                        let _ = client.watch("nothing/", client.token()).await;
                    }
                });
            }
        }
        let client = cluster.client().await;
        for number in 0..50 {
            client.put("a", number.to_string()).await.unwrap();
        }
        let mut terms = cluster.nodes.values().map(|node| node.status().term);
        let first = terms.next();
        assert!(terms.all(|term| Some(term) == first));
    });
}
