//! Implements openraft's `RaftLogReader` and `RaftLogStorage`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{
    ErrorSubject, ErrorVerb, LogId, OptionalSend, RaftLogId, RaftLogReader, RaftTypeConfig, Vote,
};

use super::disk::{self, Write};
use super::seal::{seal, seal_checked};
use super::{Outcome, RedbLog, State, failure, lock, next, writer};

/// The byte limit of one read for a lagging follower. The first entry is returned at any size.
const READ_BYTES_MAX: usize = 1 << 20;
/// `append` waits for the disk while more than this many bytes are unwritten.
const BACKLOG_BYTES_MAX: usize = 2 * writer::BATCH_BYTES_MAX;

impl<C: RaftTypeConfig> RaftLogReader<C> for RedbLog<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Outcome<C, Vec<C::Entry>> {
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

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Outcome<C, Vec<C::Entry>> {
        self.entries(start..end, READ_BYTES_MAX)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for RedbLog<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Outcome<C, LogState<C>> {
        let state = self.lock();
        state.check(ErrorSubject::Logs, ErrorVerb::Read)?;
        Ok(LogState {
            last_purged_log_id: state.contents.purged.clone(),
            last_log_id: state.contents.last.clone(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> Outcome<C, ()> {
        let sealed = seal_checked(vote);
        self.write(ErrorVerb::Write, ErrorSubject::Vote, |_| {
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

    async fn read_vote(&mut self) -> Outcome<C, Option<Vote<C::NodeId>>> {
        let state = self.lock();
        state.check(ErrorSubject::Vote, ErrorVerb::Read)?;
        Ok(state.contents.vote.clone())
    }

    /// Defers writing the committed index until the next transaction. Waits until the committed
    /// entries are durable, because a leader may have replicated them before writing them.
    async fn save_committed(&mut self, committed: Option<LogId<C::NodeId>>) -> Outcome<C, ()> {
        let failed = |what| failure(ErrorSubject::Store, ErrorVerb::Write, what);
        let unflushed = self.lock().unflushed.clone();
        if let Some((unflushed, id)) = unflushed.zip(committed.as_ref()) {
            unflushed.wait(id.index).await.map_err(failed)?;
        }
        let sealed = seal(&committed).map_err(failed)?;
        let mut state = self.lock();
        state.check(ErrorSubject::Store, ErrorVerb::Write)?;
        state.contents.committed = committed;
        state.deferred = Some(Write::Meta {
            name: disk::COMMITTED,
            sealed,
            durable: false,
        });
        Ok(())
    }

    async fn read_committed(&mut self) -> Outcome<C, Option<LogId<C::NodeId>>> {
        let state = self.lock();
        state.check(ErrorSubject::Store, ErrorVerb::Read)?;
        Ok(state.contents.committed.clone())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Outcome<C, ()>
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
            let id = entry.get_log_id().clone();
            let bytes = seal(&entry)
                .map_err(|what| failure(ErrorSubject::Log(id.clone()), ErrorVerb::Write, what))?;
            sealed.push((id, bytes));
        }
        if self.queue_append(sealed, callback)? {
            let barrier = |_: &mut State<C>| Ok(Write::Barrier);
            self.write(ErrorVerb::Write, ErrorSubject::Logs, barrier)
                .await?;
        }
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<C::NodeId>) -> Outcome<C, ()> {
        let db = self.shared.db.clone();
        let subject = ErrorSubject::Log(log_id.clone());
        self.write(ErrorVerb::Delete, subject, |state| {
            state.contents.last = state.id_before(log_id.index, &db)?;
            state.contents.tail.truncate(log_id.index);
            state.contents.sizes.truncate(log_id.index);
            let since = log_id.index;
            Ok(Write::Truncate { since })
        })
        .await
    }

    async fn purge(&mut self, log_id: LogId<C::NodeId>) -> Outcome<C, ()> {
        let db = self.shared.db.clone();
        let subject = ErrorSubject::Log(log_id.clone());
        self.write(ErrorVerb::Delete, subject, |state| {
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

impl<C: RaftTypeConfig> RedbLog<C> {
    /// Caches the entries and queues them for the writer. Returns whether the backlog is so large
    /// that the caller should wait.
    fn queue_append(
        &self,
        sealed: Vec<(LogId<C::NodeId>, Bytes)>,
        callback: LogFlushed<C>,
    ) -> Outcome<C, bool> {
        let (mut is_far_behind, mut early) = (false, None);
        self.submit(|state, number| {
            state.check(ErrorSubject::Logs, ErrorVerb::Write)?;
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
            state.appended.send_replace(());
            state.backlog += bytes_written;
            is_far_behind = state.backlog > BACKLOG_BYTES_MAX;
            let shared_state = self.shared.state.clone();
            let unflushed = state.unflushed.clone().filter(|_| self.is_leader(state));
            let report: writer::Completion = match unflushed.zip(entries.first()) {
                Some((unflushed, (first, _))) => {
                    unflushed.begin(*first);
                    early = Some(callback);
                    Box::new(move |result| unflushed.end(result))
                }
                None => Box::new(move |result| callback.log_io_completed(result)),
            };
            let done = move |result: io::Result<()>| {
                lock(&shared_state).backlog -= bytes_written;
                report(result);
            };
            Ok((Write::Append(entries), Box::new(done)))
        })?;
        if let Some(callback) = early {
            callback.log_io_completed(Ok(()));
        }
        Ok(is_far_behind)
    }

    fn is_leader(&self, state: &State<C>) -> bool {
        let vote = state
            .contents
            .vote
            .as_ref()
            .filter(|vote| vote.is_committed());
        let leader = vote.and_then(|vote| vote.leader_id().voted_for());
        leader.is_some() && leader == self.shared.me
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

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

    openraft::declare_raft_types!(Types: D = Put, R = ());

    #[tokio::test]
    async fn an_unreadable_entry_is_refused_and_the_log_opens_again() {
        let (directory, me) = (
            tempfile::tempdir().unwrap(),
            PeerIdentity::of(1, &1_u64).unwrap(),
        );
        let open = || RedbLog::<Types>::open(directory.path().join("log"), &me).unwrap();
        let entry = |index, ttl| Entry {
            log_id: log_id(1, 1, index),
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
