//! Serves reads and watches, which any node can do, and fetches the read index from the leader.

use std::time::Duration;

use aqueduct_raft::Leader;
use aqueduct_raft::internal::Errand;
use bytes::Bytes;

use super::{KvService, decode};
use crate::events::Watched;
use crate::protocol::{
    Consistency, Found, Outcome, Query, RANGE_BYTES_MAX, RANGE_RECORDS_MAX, READ_INDEX, Read,
    WATCH_MS_MAX, Watch,
};

impl KvService {
    pub(super) async fn read(&self, read: Read, timeout: Duration) -> Outcome<Found> {
        if read.consistency != Consistency::Linearizable
            && let Err(why) = self.node.local.check_local_read()
        {
            return Outcome::Failed(why);
        }
        match self.catch_up(read.consistency, timeout).await {
            Outcome::Done(()) => Outcome::Done(self.find(&read.query)),
            Outcome::Failed(why) => Outcome::Failed(why),
            _ => Outcome::NoQuorum,
        }
    }

    /// Waits until the local state is as current as `consistency` requires.
    pub(super) async fn catch_up(
        &self,
        consistency: Consistency,
        timeout: Duration,
    ) -> Outcome<()> {
        if self.node.local.has_stopped() {
            return stopped();
        }
        match consistency {
            Consistency::Linearizable => {
                if let Err(why) = self.node.local.check_not_removed() {
                    return Outcome::Failed(why);
                }
                // Time out before the client does, so that the response can report the missing
                // quorum.
                let confirmed = self.confirmed_index();
                match tokio::time::timeout(timeout * 3 / 4, confirmed).await {
                    Ok(Outcome::Done(index)) => self.node.store.wait_applied(index).await,
                    Ok(Outcome::Failed(why)) => return Outcome::Failed(why),
                    Ok(_) | Err(_) => return Outcome::NoQuorum,
                }
            }
            Consistency::Sequential(token) => self.node.store.wait_applied(token).await,
            Consistency::Eventual => {}
        }
        Outcome::Done(())
    }

    fn find(&self, query: &Query) -> Found {
        self.node.store.read(|state| {
            let mut found = Found {
                applied_index: state.applied().index,
                records: Vec::new(),
                has_more: false,
            };
            match query {
                Query::Key(key) => {
                    let record = state.record(key).cloned();
                    found
                        .records
                        .extend(record.map(|record| (key.clone(), record)));
                }
                Query::Range { prefix, after } => {
                    let mut bytes = 0;
                    for (key, record) in state.range(prefix, after.as_deref()) {
                        if found.records.len() == RANGE_RECORDS_MAX || bytes > RANGE_BYTES_MAX {
                            found.has_more = true;
                            break;
                        }
                        bytes += key.len() + record.value.len();
                        found.records.push((key.clone(), record.clone()));
                    }
                }
            }
            found
        })
    }

    /// Returns the log index that must be applied before a read that starts now. Asks the leader,
    /// and waits for an election if there is none.
    async fn confirmed_index(&self) -> Outcome<u64> {
        let is_final = |it: &Outcome<u64>| matches!(it, Outcome::Done(_) | Outcome::Failed(_));
        let here = || async { Some(self.read_index().await).filter(is_final) };
        let there = |leader| async move { self.request_read_index(&leader).await.filter(is_final) };
        let confirmed = self.node.local.at_leader(here, there, drop).await;
        confirmed.unwrap_or_else(stopped)
    }

    async fn request_read_index(&self, leader: &Leader) -> Option<Outcome<u64>> {
        let link = self.node.local.link(leader, Errand::Read).await.ok()?;
        let body = link.call(READ_INDEX, Bytes::new()).await.ok()?;
        Some(decode(&body).unwrap_or_else(|status| Outcome::Failed(status.text)))
    }

    pub(super) async fn read_index(&self) -> Outcome<u64> {
        let index = self.node.local.read_index().await;
        index.map_or_else(Outcome::from, Outcome::Done)
    }

    /// Waits for a leader whose address is not `except`, and returns its address. A client sets
    /// `except` to the address at which it got no response.
    pub(super) async fn leader(&self, except: Option<String>) -> Outcome<String> {
        let mut changes = self.node.local.monitor.subscribe();
        let mut is_partitioned = self.node.local.is_partitioned.clone();
        loop {
            is_partitioned.mark_unchanged();
            if let Some(address) = self.node.leader_address()
                && Some(&address) != except.as_ref()
            {
                return Outcome::Done(address);
            }
            let changed = tokio::select! {
                changed = changes.changed() => changed,
                changed = is_partitioned.changed() => changed.ok(),
            };
            if changed.is_none() {
                return stopped();
            }
        }
    }

    /// Waits for events after a revision. If none occur before the timeout, returns no events and
    /// the revision to continue from. A partitioned node may miss events, so it returns `NoQuorum`
    /// instead.
    pub(super) async fn watch(&self, watch: Watch) -> Outcome<Watched> {
        if self.node.local.has_stopped() {
            return stopped();
        }
        let mut is_partitioned = self.node.local.is_partitioned.clone();
        tokio::select! {
            biased;
            watched = self.events(watch) => Outcome::Done(watched),
            // `wait_for` also completes when the node stops.
            _ = is_partitioned.wait_for(|is| *is) => Outcome::NoQuorum,
        }
    }

    async fn events(&self, watch: Watch) -> Watched {
        let store = &self.node.store;
        let wait = Duration::from_millis(watch.wait_ms.min(WATCH_MS_MAX));
        let mut seen = watch.after;
        let watched = tokio::time::timeout(wait, async {
            let watcher = store.watcher(&watch.prefix);
            loop {
                // Subscribe before checking, so that no event is missed in between.
                let event = watcher.event();
                match store.events_after(&watch.prefix, seen) {
                    Watched::Events { events, upto } if events.is_empty() => seen = upto,
                    watched => return watched,
                }
                event.await;
            }
        });
        let watched = watched.await;
        watched.unwrap_or_else(|_| store.events_after(&watch.prefix, seen))
    }
}

/// Returns the error of a stopped node, which serves nothing because its data may be arbitrarily
/// stale.
fn stopped<T>() -> Outcome<T> {
    Outcome::Failed("the node has stopped".into())
}
