//! The application's state without its type, so that openraft is compiled only once.

use std::any::Any;

use aqueduct_rpc::internal::{Fingerprint, decode_accepted};
use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::Bytes;
use openraft::{BasicNode, LogId, SnapshotMeta, StoredMembership};
use serde::{Deserialize, Serialize};

use crate::machine::StateMachine;
use crate::schema::Schema;

/// An encoded response, or the reason why it has no readable encoding.
pub(super) type Response = Result<Bytes, String>;

/// A [`StateMachine`] whose commands and responses are encoded.
pub(super) trait Machine: Any + Send {
    fn apply_encoded(&mut self, index: u64, command: &[u8]) -> Result<Response, CodecError>;

    fn duplicate(&self) -> Box<dyn Machine>;

    /// Encodes the state, unless it could not be read back.
    fn encode(self: Box<Self>) -> Result<Bytes, CodecError>;
}

impl<S: StateMachine> Machine for S {
    fn apply_encoded(&mut self, index: u64, command: &[u8]) -> Result<Response, CodecError> {
        let response = self.apply(index, decode_accepted(command)?);
        Ok(Postcard
            .encode_checked(&response)
            .map_err(|it| it.to_string()))
    }

    fn duplicate(&self) -> Box<dyn Machine> {
        Box::new(self.clone())
    }

    fn encode(self: Box<Self>) -> Result<Bytes, CodecError> {
        let (fingerprint, bytes) = (Fingerprint::of(&self)?, Postcard.encode(&self)?);
        // Make room for the decoded copy.
        drop(self);
        fingerprint.verify(decode_accepted::<S>(&bytes))?;
        Ok(bytes)
    }
}

type Decode = fn(&[u8]) -> Result<Box<dyn Machine>, CodecError>;

/// The name and the constructors of a type of [`Machine`].
#[derive(Clone, Copy)]
pub(super) struct MachineType {
    pub(super) name: &'static str,
    pub(super) default: fn() -> Box<dyn Machine>,
    pub(super) decode: Decode,
    pub(super) schema: fn() -> Schema,
}

impl MachineType {
    pub(super) fn of<S: StateMachine>() -> Self {
        MachineType {
            name: S::NAME,
            default: || Box::new(S::default()),
            decode: |bytes| Ok(Box::new(decode_accepted::<S>(bytes)?)),
            schema: Schema::of::<S, S::Command>,
        }
    }
}

/// The last entry and the last membership that a state includes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Applied {
    pub(super) last: Option<LogId<u64>>,
    pub(super) members: StoredMembership<u64, BasicNode>,
}

impl Applied {
    pub(super) fn index(&self) -> u64 {
        self.last.map_or(0, |id| id.index)
    }

    pub(super) fn into_meta(self) -> SnapshotMeta<u64, BasicNode> {
        SnapshotMeta {
            snapshot_id: self.index().to_string(),
            last_log_id: self.last,
            last_membership: self.members,
        }
    }
}

/// The result of all applied entries.
pub(super) struct State {
    pub(super) applied: Applied,
    pub(super) machine: Box<dyn Machine>,
}

impl Clone for State {
    fn clone(&self) -> Self {
        let (applied, machine) = (self.applied.clone(), self.machine.duplicate());
        State { applied, machine }
    }
}
