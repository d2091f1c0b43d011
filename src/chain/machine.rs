//! The application's state machine, and the replicated state around it.

pub use aqueduct_raft::StateMachine;
use aqueduct_raft::internal::{Lookup, Sessions};
use aqueduct_rpc::internal::decode_accepted;
use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::history::{History, Offer};

/// The largest encoded command, query, response or answer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The bytes that a write counts against the window in addition to its command. This exceeds the
/// size of its encoded header.
const WRITE_OVERHEAD_BYTES: usize = 128;

/// An entry of the replicated log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Write {
    /// Opens a client session, whose ID consists of this random number and the entry's index.
    Open(u64),
    /// Applies a command, unless the session has already done so.
    Command {
        /// The session ID.
        session: u128,
        /// The command's number in the session. A retry repeats it.
        seq: u64,
        /// The client will not retry any command below this number.
        ack_below: u64,
        /// The command, encoded with postcard.
        command: Bytes,
    },
}

impl Write {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Write::Open(_) => WRITE_OVERHEAD_BYTES,
            Write::Command { command, .. } => WRITE_OVERHEAD_BYTES + command.len(),
        }
    }

    /// Decodes the command of a write that a client has sent.
    pub(crate) fn decode_new<S: StateMachine>(&self) -> Result<Option<S::Command>, CodecError> {
        self.command()?.map(|it| Postcard.decode(it)).transpose()
    }

    /// Decodes the command of a write that a head has accepted.
    pub(crate) fn decode<S: StateMachine>(&self) -> Result<Option<S::Command>, CodecError> {
        self.command()?.map(decode_accepted).transpose()
    }

    fn command(&self) -> Result<Option<&[u8]>, CodecError> {
        match self {
            Write::Open(_) => Ok(None),
            Write::Command { command, .. } if command.len() > MESSAGE_BYTES_MAX => {
                Err(CodecError::new("the command exceeds 4 MiB"))
            }
            Write::Command { command, .. } => Ok(Some(command)),
        }
    }
}

/// The result of a committed [`Write`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The session with this ID is open.
    Opened(u128),
    /// The command was applied, now or earlier, with this encoded response.
    Applied(Bytes),
    /// The session no longer knows the command. This attempt was not applied.
    Expired,
}

/// The result of all committed writes: the application's state and the client sessions.
#[derive(Clone, Default, Hash, Debug, Serialize, Deserialize)]
pub struct State<S> {
    index: u64,
    sessions: Sessions,
    machine: S,
    /// Skipped here, because a [`Snapshot`](crate::internal::Snapshot) encodes it separately.
    #[serde(skip)]
    pub(crate) history: History,
}

impl<S> State<S> {
    /// Returns the index of the last applied write. The first write has index 1.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub(crate) fn offer(&self) -> Offer {
        Offer {
            committed: self.index,
            last: self.index,
            history: self.history.clone(),
        }
    }

    /// Returns false if the sessions show that this state lacks writes of an earlier one.
    pub(crate) fn may_follow<T>(&self, earlier: &State<T>) -> bool {
        self.sessions.may_follow(&earlier.sessions)
    }
}

impl<S: StateMachine> State<S> {
    /// Returns the application's state.
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Applies the next write. `command` is the result of [`Write::decode`].
    pub(crate) fn apply(&mut self, write: &Write, command: Option<S::Command>) -> Outcome {
        self.index += 1;
        if let Write::Open(nonce) = write {
            self.history.push(self.index, *nonce);
        }
        match (write, command) {
            (Write::Open(nonce), _) => Outcome::Opened(self.sessions.open(*nonce, self.index)),
            (
                &Write::Command {
                    session,
                    seq,
                    ack_below,
                    ..
                },
                Some(command),
            ) => {
                match self.sessions.look_up(session, seq, ack_below, self.index) {
                    Lookup::Applied(response) => Outcome::Applied(response),
                    Lookup::Expired => Outcome::Expired,
                    Lookup::New => {
                        let response = self.machine.apply(self.index, command);
                        // An unreadable response is sent as an empty one, which the client reports.
                        let response = Postcard.encode(&response).unwrap_or_default();
                        self.sessions.record(session, seq, response.clone());
                        Outcome::Applied(response)
                    }
                }
            }
            (Write::Command { .. }, None) => unreachable!("commands are decoded on arrival"),
        }
    }
}
