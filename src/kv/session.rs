//! Client sessions, which cache responses so that a retried command is executed only once.
//!
//! The responses are part of the replicated state, so a retry gets the original response from a new
//! leader or after a snapshot too. Only a command in the log removes a session. Sessions are never
//! evicted to free space, because their late retries could no longer be recognized.

use std::collections::BTreeMap;

use super::answer::{Answer, Change, Refusal};
use super::limits::Limits;

/// The table of open sessions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<u128, Session>,
    /// The total size in bytes of the cached responses of all sessions.
    bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Session {
    /// The client has received the responses to all commands with a lower sequence number.
    ack_below: u64,
    results: BTreeMap<u64, Answer>,
    bytes: usize,
}

/// The result of looking up a command in its session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Seen {
    New,
    Answered(Answer),
    Refused(Refusal),
}

impl Sessions {
    pub(super) fn open(
        &mut self,
        limits: &Limits,
        client: u128,
        changes: &mut Vec<Change>,
    ) -> Answer {
        if client == 0 {
            return Answer::Refused(Refusal::SessionNumber);
        }
        if self.open.contains_key(&client) {
            return Answer::Opened;
        }
        if self.open.len() >= limits.sessions {
            return Answer::Refused(Refusal::Sessions);
        }
        self.insert(client, 1);
        changes.push(Change::Session {
            client,
            ack_below: Some(1),
        });
        Answer::Opened
    }

    pub(super) fn close(&mut self, client: u128, changes: &mut Vec<Change>) -> bool {
        let Some(session) = self.open.remove(&client) else {
            return false;
        };
        self.bytes -= session.bytes;
        changes.push(Change::Session {
            client,
            ack_below: None,
        });
        true
    }

    /// Discards the cached responses that a command acknowledges, and decides whether the command
    /// is to be executed.
    pub(super) fn begin(
        &mut self,
        limits: &Limits,
        (client, seq, ack_below): (u128, u64, u64),
        changes: &mut Vec<Change>,
    ) -> Seen {
        let Some(session) = self.open.get_mut(&client) else {
            return Seen::Refused(Refusal::SessionExpired);
        };
        // A command cannot acknowledge its own response.
        let freed = session.acknowledge(ack_below.min(seq));
        if let Some(freed) = freed {
            self.bytes -= freed;
            changes.push(Change::Session {
                client,
                ack_below: Some(session.ack_below),
            });
        }
        if seq < session.ack_below {
            return Seen::Refused(Refusal::Stale);
        }
        if let Some(answer) = session.results.get(&seq) {
            return Seen::Answered(answer.clone());
        }
        let kept = session.results.len();
        let refusal = if kept >= limits.session_results || session.bytes >= limits.session_bytes {
            Refusal::SessionFull
        } else if self.bytes >= limits.results_bytes {
            Refusal::ResultsFull
        } else {
            return Seen::New;
        };
        if kept >= limits.session_results * 2 {
            self.close(client, changes);
            return Seen::Refused(Refusal::SessionExpired);
        }
        // Cache the refusal like any response. Otherwise a retry could be executed once there is
        // space, after the client was told that the command was refused.
        self.finish((client, seq), &Answer::Refused(refusal), changes);
        Seen::Refused(refusal)
    }

    /// Caches the response to a newly executed command.
    pub(super) fn finish(
        &mut self,
        (client, seq): (u128, u64),
        answer: &Answer,
        changes: &mut Vec<Change>,
    ) {
        if self.insert_result(client, seq, answer.clone()) {
            changes.push(Change::Result {
                client,
                seq,
                answer: answer.clone(),
            });
        }
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn get(&self, client: u128) -> Option<&Session> {
        self.open.get(&client)
    }

    pub(super) fn has(&self, client: u128) -> bool {
        self.open.contains_key(&client)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u128> + '_ {
        self.open.keys().copied()
    }

    /// Returns the sessions in ascending order of their IDs.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u128, &Session)> {
        self.open.iter().map(|(client, session)| (*client, session))
    }

    /// Inserts a session without checking the limits. Returns false if it already existed.
    pub(super) fn insert(&mut self, client: u128, ack_below: u64) -> bool {
        let session = Session {
            ack_below,
            ..Session::default()
        };
        self.open.insert(client, session).is_none()
    }

    /// Caches a response. Returns false if the session does not exist, or the response is already
    /// cached or acknowledged.
    pub(super) fn insert_result(&mut self, client: u128, seq: u64, answer: Answer) -> bool {
        let Some(session) = self.open.get_mut(&client) else {
            return false;
        };
        if seq < session.ack_below || session.results.contains_key(&seq) {
            return false;
        }
        let cost = answer.cost();
        session.results.insert(seq, answer);
        session.bytes += cost;
        self.bytes += cost;
        true
    }
}

impl Session {
    /// Discards acknowledged responses and returns the bytes freed, or `None` if the
    /// acknowledgement is not new.
    fn acknowledge(&mut self, below: u64) -> Option<usize> {
        if below <= self.ack_below {
            return None;
        }
        self.ack_below = below;
        let kept = self.results.split_off(&below);
        let gone = std::mem::replace(&mut self.results, kept);
        let freed = gone.values().map(Answer::cost).sum();
        self.bytes -= freed;
        Some(freed)
    }

    pub(super) fn ack_below(&self) -> u64 {
        self.ack_below
    }

    pub(super) fn results(&self) -> impl Iterator<Item = (u64, &Answer)> {
        self.results.iter().map(|(seq, answer)| (*seq, answer))
    }
}
