//! The entries of a node's log. Their encoding is stored and sent.

use std::fmt;

use bytes::Bytes;
use openraft::entry::{FromAppData, RaftEntry, RaftPayload};
use openraft::{BasicNode, LogId, Membership, RaftLogId};
use serde::{Deserialize, Serialize};

use crate::machine::Response;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) log_id: LogId<u64>,
    pub(super) payload: Payload,
}

/// The first three variants are encoded as those of openraft's own entry, which every release reads.
/// Each later variant is a version of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Payload {
    Blank,
    /// A command of version 0 of the state machine, without a session.
    Bare(Bytes),
    Membership(Membership<u64, BasicNode>),
    V1(Operation),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Enters [`Stage::Version`], unless the cluster has gone that far already.
    Upgrade(usize),
    /// Opens a session, whose ID consists of this random number and the entry's index.
    Open(u64),
    Command(Command),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Command {
    /// The version of the state machine that it is meant for.
    pub(super) version: usize,
    /// The session, the command's number in it, and the number below which nothing is retried.
    pub(super) key: Option<(u128, u64, u64)>,
    pub(super) encoded: Bytes,
}

/// What a cluster may write, because all its members can read it. It only advances.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Only bare commands, and snapshots of format 1. A leader leaves it before it accepts a command.
    #[default]
    Bare,
    /// All formats, with this version of the state machine.
    Version(usize),
}

/// The result of applying an entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The entry has no result.
    None,
    Opened(u128),
    /// The command was applied, now or earlier, by this version of the state machine.
    Applied(usize, Response),
    /// The session no longer knows the command. This attempt was not applied.
    Expired,
    /// The command was not applied, now or earlier, because the state has another version.
    Outdated,
}

impl Stage {
    /// The stage that every member can read.
    pub(super) const FIRST: Stage = Stage::Version(0);

    /// Returns the first stage in which the state has this version.
    pub(super) fn with_version(version: usize) -> Self {
        match version {
            0 => Stage::Bare,
            _ => Stage::Version(version),
        }
    }

    pub(super) fn version(self) -> usize {
        match self {
            Stage::Bare => 0,
            Stage::Version(version) => version,
        }
    }
}

impl Payload {
    /// Returns the stage that a cluster must have reached before this is proposed.
    pub(super) fn needs(&self) -> Stage {
        match self {
            Payload::Bare(_) | Payload::V1(Operation::Open(_)) => Stage::FIRST,
            Payload::V1(Operation::Command(command)) => Stage::Version(command.version),
            _ => Stage::Bare,
        }
    }

    /// Returns the version and the encoding of the command, if this is one.
    pub(super) fn command(&self) -> Option<(usize, &[u8])> {
        match self {
            Payload::Bare(encoded) => Some((0, encoded)),
            Payload::V1(Operation::Command(command)) => Some((command.version, &command.encoded)),
            _ => None,
        }
    }
}

/// Chooses the oldest format that can hold the command.
impl From<Command> for Payload {
    fn from(command: Command) -> Self {
        match (command.version, command.key) {
            (0, None) => Payload::Bare(command.encoded),
            _ => Payload::V1(Operation::Command(command)),
        }
    }
}

impl RaftPayload<u64, BasicNode> for Entry {
    fn is_blank(&self) -> bool {
        matches!(self.payload, Payload::Blank)
    }

    fn get_membership(&self) -> Option<&Membership<u64, BasicNode>> {
        match &self.payload {
            Payload::Membership(members) => Some(members),
            _ => None,
        }
    }
}

impl RaftLogId<u64> for Entry {
    fn get_log_id(&self) -> &LogId<u64> {
        &self.log_id
    }

    fn set_log_id(&mut self, log_id: &LogId<u64>) {
        self.log_id = *log_id;
    }
}

impl RaftEntry<u64, BasicNode> for Entry {
    fn new_blank(log_id: LogId<u64>) -> Self {
        let payload = Payload::Blank;
        Entry { log_id, payload }
    }

    fn new_membership(log_id: LogId<u64>, members: Membership<u64, BasicNode>) -> Self {
        let payload = Payload::Membership(members);
        Entry { log_id, payload }
    }
}

impl FromAppData<Payload> for Entry {
    fn from_app_data(payload: Payload) -> Self {
        let log_id = LogId::default();
        Entry { log_id, payload }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.log_id.fmt(f)
    }
}
