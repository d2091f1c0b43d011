//! [`StateMachine`], the application's replicated type.

mod encoded;
mod upgrade;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::encoded::{Machine, Response, Versions};
pub use self::upgrade::{Previous, Upgrade};

/// The largest encoded command.
pub(crate) const COMMAND_BYTES_MAX: usize = 4 << 20;

/// A deterministic state machine, of which every Raft node or chain replica runs a copy.
///
/// The state and the commands are stored with postcard, and a later version of the program is refused
/// if it would misread them. Each message may take up to 4 MiB. `clone` runs under the replica's lock
/// whenever a snapshot is taken, so it should be cheap. The clone must not see later commands.
///
/// ```
/// # mod aqueduct { pub use aqueduct_raft as raft; }
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Counter(u64);
///
/// impl aqueduct::raft::StateMachine for Counter {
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
    /// A name that all replicas and their clients must agree on.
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
    /// A chain's replica answers at once unless this holds for a command in flight. A wrong `false`
    /// causes stale reads. Raft does not call it.
    fn affects(command: &Self::Command, query: &Self::Query) -> bool {
        let _ = (command, query);
        true
    }

    /// Returns the [`Upgrade`] from the version before this one, if there was one. All versions must
    /// have the same `NAME`.
    ///
    /// A chain does not call it.
    fn previous() -> Option<Previous<Self>> {
        None
    }
}
