//! Implements openraft's `RaftLogReader` and `RaftLogStorage`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::LogIdOf;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftLogReader};

use super::disk::{self, Write};
use super::seal::{seal, seal_checked};
use super::{RedbLog, State, lock, next, writer};
use crate::admission::history::encode_id;
use crate::types::StandardTypes;

/// The byte limit of one read for a lagging follower. The first entry is returned at any size.
const READ_BYTES_MAX: usize = 1 << 20;
/// `append` waits for the disk while more than this many bytes are unwritten.
const BACKLOG_BYTES_MAX: usize = 2 * writer::BATCH_BYTES_MAX;

const PREMATURE_CAMPAIGN: &str = "this node was readmitted, and campaigns before it has caught up; \
    use `RaftProfile::growing_config`, and `elections` with a transport that forwards `may_campaign`";

impl<C: StandardTypes> RaftLogReader<C> for RedbLog<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<C::Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start..end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<C::Vote>> {
        let state = self.lock();
        state.check()?;
        Ok(state.contents.vote.clone())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.entries(start..end, READ_BYTES_MAX)
    }
}

impl<C: StandardTypes> RaftLogStorage<C> for RedbLog<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let state = self.lock();
        state.check()?;
        Ok(LogState {
            last_purged_log_id: state.contents.purged.clone(),
            last_log_id: state.contents.last.clone(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &C::Vote) -> io::Result<()> {
        let sealed = seal_checked(vote);
        self.write(|state| {
            // `elections` and `RaftService` keep the usual timers from getting here.
            if state.is_catching_up() && encode_id(vote.leader_id().node_id()) == state.node {
                return Err(PREMATURE_CAMPAIGN.to_owned());
            }
            Ok(Write::Meta {
                name: disk::VOTE,
                sealed: sealed?,
                durable: true,
            })
        })
        .await?;
        self.lock().contents.vote = Some(vote.clone());
        Ok(())
    }

    /// Defers writing the committed index until the next transaction.
    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let sealed = seal(&committed).map_err(io::Error::other)?;
        let after = *lock(&self.shared.order);
        let mut state = self.lock();
        state.check()?;
        state.contents.committed = committed;
        let (name, durable) = (disk::COMMITTED, false);
        state.deferred = Some((
            after,
            Write::Meta {
                name,
                sealed,
                durable,
            },
        ));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        let state = self.lock();
        state.check()?;
        Ok(state.contents.committed.clone())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let seal = if self.checks_entries {
            seal_checked
        } else {
            seal
        };
        let mut sealed = Vec::new();
        for entry in entries {
            sealed.push((entry.log_id(), seal(&entry).map_err(io::Error::other)?));
        }
        if self.queue_append(sealed, callback)? {
            let barrier = |_: &mut State<C>| Ok(Write::Barrier);
            self.write(barrier).await?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        self.write(|State { contents, .. }| {
            let since = next(&last).max(next(&contents.purged));
            if since < next(&contents.last) {
                contents.last = last.max(contents.purged.clone());
                contents.tail.truncate(since);
                contents.sizes.truncate(since);
            }
            Ok(Write::Truncate { since })
        })
        .await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        let db = self.shared.db.clone();
        self.write(|state| {
            if log_id.index < next(&state.contents.purged) {
                return Ok(Write::Barrier);
            }
            let id = seal(&log_id)?;
            let until = log_id.index + 1;
            let stored = state.id_at(log_id.index, &db)?;
            let is_of_this_log = match stored {
                Some(stored) => stored == log_id,
                None => log_id.index < next(&state.contents.last),
            };
            let contents = &mut state.contents;
            contents.tail.purge(until);
            contents.sizes.purge(until);
            if !is_of_this_log {
                // The snapshot's last entry conflicts with the log, so discard the whole log (Raft
                // paper, figure 13).
                contents.tail.truncate(until);
                contents.sizes.truncate(0);
                contents.last = Some(log_id.clone());
            }
            contents.purged = Some(log_id.clone());
            Ok(Write::Purge {
                until,
                id,
                truncates: !is_of_this_log,
            })
        })
        .await
    }
}

impl<C: StandardTypes> RedbLog<C> {
    /// Caches the entries and queues them for the writer. Returns whether the backlog is so large
    /// that the caller should wait.
    fn queue_append(
        &self,
        sealed: Vec<(LogIdOf<C>, Bytes)>,
        callback: IOFlushed<C>,
    ) -> io::Result<bool> {
        let mut is_far_behind = false;
        self.submit(|state, number| {
            state.check()?;
            let mut entries = Vec::with_capacity(sealed.len());
            let mut bytes_written = 0;
            for (id, bytes) in sealed {
                bytes_written += bytes.len();
                let contents = &mut state.contents;
                contents.tail.push(id.index, number, bytes.clone());
                contents.sizes.push(id.index, bytes.len());
                entries.push((id.index, bytes));
                contents.last = Some(id);
            }
            state.backlog += bytes_written;
            is_far_behind = state.backlog > BACKLOG_BYTES_MAX;
            let shared_state = self.shared.state.clone();
            let done = move |result: io::Result<()>| {
                lock(&shared_state).backlog -= bytes_written;
                callback.io_completed(result);
            };
            Ok((Write::Append(entries), Box::new(done)))
        })?;
        Ok(is_far_behind)
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftLogStorageExt;
    use openraft::testing::log_id;
    use openraft::{Entry, EntryPayload};

    use super::*;
    use crate::PeerIdentity;

    #[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
    struct Put {
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
    }

    impl std::fmt::Display for Put {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            Debug::fmt(self, f)
        }
    }

    openraft::declare_raft_types!(Types: D = Put, R = ());

    #[tokio::test]
    async fn an_unreadable_entry_is_refused_and_the_log_opens_again() {
        let (directory, me) = (
            tempfile::tempdir().unwrap(),
            PeerIdentity::of(1, &1_u64).unwrap(),
        );
        let open = || RedbLog::<Types>::open(directory.path().join("log"), &me).unwrap();
        let entry = |index, ttl| Entry {
            log_id: log_id::<Types>(1, 1, index),
            payload: EntryPayload::Normal(Put { ttl }),
        };
        let mut log = open();
        log.blocking_append([entry(0, Some(5))]).await.unwrap();
        let refused = log
            .blocking_append([entry(1, Some(6)), entry(2, None)])
            .await;
        assert!(refused.unwrap_err().to_string().contains("`ttl`"));
        drop(log);
        assert_eq!(
            open().try_get_log_entries(..).await.unwrap(),
            [entry(0, Some(5))]
        );
    }
}
