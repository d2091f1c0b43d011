//! The entries of a node's log. Their encoding is stored and sent.

use std::fmt;

use bytes::Bytes;
use openraft::entry::RaftPayload;
use serde::{Deserialize, Serialize};

use crate::machine::Response;
use crate::types::leader_mode::{CommittedLeaderId, Membership};

pub(super) type Entry = openraft::Entry<CommittedLeaderId, Payload>;

/// The first three variants are encoded as those of openraft's own entry, which every release reads.
/// Each later variant is a version of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Payload {
    Blank,
    /// A command of version 0 of the state machine, without a session.
    Bare(Bytes),
    Membership(Membership),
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

impl RaftPayload for Payload {
    type D = Payload;
    type Membership = Membership;

    fn blank() -> Self {
        Payload::Blank
    }

    fn with_normal(self, payload: Payload) -> Self {
        payload
    }

    fn with_membership(self, members: Membership) -> Self {
        Payload::Membership(members)
    }

    fn get_membership(&self) -> Option<Membership> {
        match self {
            Payload::Membership(members) => Some(members.clone()),
            _ => None,
        }
    }
}

/// It shows no command, because openraft logs entries.
impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Payload::Blank => "blank",
            Payload::Membership(_) => "membership",
            Payload::Bare(_) | Payload::V1(_) => "operation",
        })
    }
}
