//! Reads all keys with a prefix at one revision.
//!
//! A node keeps only its current state, so each page has its own revision. After each page, the
//! client applies the events since the previous one to the keys that it already has. The events are
//! thus needed for the time of one page, however long the list takes.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_rpc::internal::TaskClock;
use bytes::Bytes;

use super::{KvClient, KvError};
use crate::answer::Versioned;
use crate::protocol::{Consistency, Found};

/// How often a list starts before it fails because its events are gone.
const STARTS_MAX: u32 = 5;
/// The pause before a node that is behind the last page is asked for its events again.
const LAG_PAUSE: Duration = Duration::from_millis(10);

/// The records up to the key `end`, as they were at `revision`.
#[derive(Default)]
struct Partial {
    records: BTreeMap<Bytes, Versioned>,
    end: Option<Bytes>,
    revision: u64,
}

impl KvClient {
    /// Reads all keys that start with `prefix`, as they were at one revision.
    ///
    /// That revision is [`Found::applied_index`], from which you can [watch](KvClient::watch). Writes
    /// continue meanwhile. The whole result is held in memory, and the client's timeout applies to
    /// each request. [`KvClient::range`] reads one page at a time.
    ///
    /// # Errors
    /// [`KvError::Unavailable`], or [`KvError::Compacted`] if the keys keep changing faster than
    /// this client can receive the changes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn list(
        &self,
        prefix: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Found, KvError> {
        let prefix = prefix.into();
        for _ in 0..STARTS_MAX {
            match self.list_once(&prefix, consistency).await {
                Err(KvError::Compacted) => {}
                listed => return listed,
            }
        }
        Err(KvError::Compacted)
    }

    async fn list_once(
        &self,
        prefix: &Bytes,
        mut consistency: Consistency,
    ) -> Result<Found, KvError> {
        let mut list = Partial::default();
        loop {
            let page = self.range(prefix.clone(), list.end.clone(), consistency);
            let mut page = page.await?;
            if list.end.is_some() {
                self.advance(&mut list, prefix, page.applied_index).await?;
            }
            let end = page.records.last().map(|(key, _)| key.clone());
            list.records.extend(page.records);
            if !page.has_more {
                page.records = list.records.into_iter().collect();
                return Ok(page);
            } else if end <= list.end {
                return Err(KvError::Nonsense);
            }
            (list.end, list.revision) = (end, page.applied_index);
            consistency = Consistency::Sequential(list.revision);
        }
    }

    /// Brings the records that `list` has to a later revision.
    async fn advance(&self, list: &mut Partial, prefix: &Bytes, to: u64) -> Result<(), KvError> {
        let clock = TaskClock::start();
        let (mut advanced_at, mut tried) = (clock.now(), 0);
        while list.revision < to {
            let watching = self.watch_for(prefix.clone(), list.revision, Duration::ZERO);
            let (events, upto) = watching.await?;
            for event in events {
                if event.rev <= to && Some(&event.key) <= list.end.as_ref() {
                    match event.record {
                        Some(record) => list.records.insert(event.key, record),
                        None => list.records.remove(&event.key),
                    };
                }
            }
            if upto > list.revision {
                (list.revision, advanced_at) = (upto.min(to), clock.now());
            } else if clock.now() - advanced_at < self.shared.router.timeout() {
                tried += 1;
                tokio::time::sleep(LAG_PAUSE).await;
            } else {
                let why = format!("the node does not reach revision {to}");
                return Err(KvError::Unavailable { tried, why });
            }
        }
        Ok(())
    }
}
