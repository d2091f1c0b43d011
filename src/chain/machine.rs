//! The application's state machine, and the replicated state around it.

use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::history::{History, Offer};
use crate::sessions::{Lookup, Sessions};

/// The largest encoded command, query, response or answer.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The bytes that a write counts against the window in addition to its command. This exceeds the
/// size of its encoded header.
const WRITE_OVERHEAD_BYTES: usize = 128;

/// A deterministic state machine, of which every replica runs a copy.
///
/// The state and the commands are stored with postcard, so a later version of the program must
/// still decode them. Each message may take up to 4 MiB. `clone` runs under the replica's lock
/// whenever a snapshot is taken, so it should be cheap.
///
/// ```
/// # mod aqueduct { pub use aqueduct_chain as chain; }
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Counter(u64);
///
/// impl aqueduct::chain::StateMachine for Counter {
///     const NAME: &str = "counter";
///     type Command = u64;
///     type Response = u64;
///     type Query = ();
///     type Answer = u64;
///
///     fn apply(&mut self, _index: u64, amount: u64) -> u64 {
///         self.0 = self.0.saturating_add(amount);
///         self.0
///     }
///
///     fn query(&self, (): &()) -> u64 {
///         self.0
///     }
/// }
/// ```
pub trait StateMachine: Clone + Default + Serialize + DeserializeOwned + Send + 'static {
    /// A name that all replicas and clients of a chain must agree on.
    const NAME: &str;
    /// A request that changes the state.
    type Command: Serialize + DeserializeOwned + Send + Sync;
    /// The result of a command.
    type Response: Serialize + DeserializeOwned;
    /// A request that reads the state.
    type Query: Serialize + DeserializeOwned + Send + Sync;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned + Send;

    /// Applies the command at `index`, which increases from call to call.
    ///
    /// It must not panic, whatever a client has sent: every replica would, on every start.
    fn apply(&mut self, index: u64, command: Self::Command) -> Self::Response;

    /// Reads the state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// Returns whether the command could change the answer to the query.
    ///
    /// A replica answers at once unless this holds for a command in flight. A wrong `false` causes
    /// stale reads.
    fn affects(command: &Self::Command, query: &Self::Query) -> bool {
        let _ = (command, query);
        true
    }
}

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

    pub(crate) fn decode<S: StateMachine>(&self) -> Result<Option<S::Command>, CodecError> {
        match self {
            Write::Open(_) => Ok(None),
            Write::Command { command, .. } if command.len() > MESSAGE_BYTES_MAX => {
                Err(CodecError::new("the command exceeds 4 MiB"))
            }
            Write::Command { command, .. } => Postcard.decode(command).map(Some),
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
    /// Skipped here, because a [`Snapshot`](crate::Snapshot) encodes it separately.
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
                        let response = Postcard.encode_checked(&response).unwrap_or_default();
                        self.sessions.record(session, seq, response.clone());
                        Outcome::Applied(response)
                    }
                }
            }
            (Write::Command { .. }, None) => unreachable!("commands are decoded on arrival"),
        }
    }
}
