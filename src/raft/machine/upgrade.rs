//! [`Upgrade`], which leads from one version of a state machine to the next.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::Bytes;

use super::encoded::{Convert, Machine, Versions};
use super::{COMMAND_BYTES_MAX, StateMachine};

/// How the state machine `New` follows `Old`. Return it from [`StateMachine::previous`].
///
/// Every node runs `Old` until the program of each member has `New`. All then convert their state at
/// the same entry of the log. Until then, the last three functions serve the requests of a node that
/// has been upgraded. Where they return `None`, the request fails with
/// [`NotUpgraded`](crate::RequestError::NotUpgraded).
///
/// Keep every old version in the program, because a new cluster and an old backup start from theirs
/// too. If a rollout skips a version, the upgraded nodes serve no requests until it ends. You can
/// return to the old program until the state has been converted. Afterwards, the old program
/// refuses the data, and gets none as a new member.
///
/// Here a counter learns to reset itself, and remembers how often it has. The old version need not
/// have planned for that.
///
/// ```
/// # mod aqueduct { pub use aqueduct_raft as raft; }
/// use aqueduct::raft::{Previous, StateMachine, Upgrade};
/// use serde::{Deserialize, Serialize};
///
/// mod v0 {
/// #   use super::aqueduct;
///     #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
///     pub struct Counter(pub u64);
///
///     impl aqueduct::raft::StateMachine for Counter {
///         const NAME: &str = "counter";
///         type Command = u64;
///         type Response = u64;
///         type Query = ();
///         type Answer = u64;
///
///         fn apply(&mut self, _index: u64, amount: u64) -> u64 {
///             self.0 = self.0.saturating_add(amount);
///             self.0
///         }
///
///         fn query(&self, (): &()) -> u64 {
///             self.0
///         }
///     }
/// }
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Counter {
///     count: u64,
///     resets: u64,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// enum Command {
///     Add(u64),
///     Reset,
/// }
///
/// impl StateMachine for Counter {
///     const NAME: &str = "counter"; // the same in all versions
///     type Command = Command;
///     type Response = u64;
///     type Query = ();
///     type Answer = (u64, u64);
///
///     fn apply(&mut self, _index: u64, command: Command) -> u64 {
///         match command {
///             Command::Add(amount) => self.count = self.count.saturating_add(amount),
///             Command::Reset => (self.count, self.resets) = (0, self.resets + 1),
///         }
///         self.count
///     }
///
///     fn query(&self, (): &()) -> (u64, u64) {
///         (self.count, self.resets)
///     }
///
///     fn previous() -> Option<Previous<Self>> {
///         let upgrade = Upgrade::<v0::Counter, Self> {
///             state: |old| Counter { count: old.0, resets: 0 },
///             // These three serve requests until every member has this version.
///             command: |command| match command {
///                 Command::Add(amount) => Some(*amount),
///                 Command::Reset => None,
///             },
///             response: |count| count,
///             query: |old, ()| Some((old.0, 0)),
///         };
///         Some(upgrade.into())
///     }
/// }
/// # fn main() {}
/// ```
pub struct Upgrade<Old: StateMachine, New: StateMachine> {
    /// Converts the state. Like `apply`, it must be deterministic and must not panic.
    pub state: fn(Old) -> New,
    /// Returns the old command that does the same, if there is one.
    pub command: fn(&New::Command) -> Option<Old::Command>,
    /// Converts the response to such a command.
    pub response: fn(Old::Response) -> New::Response,
    /// Answers a query from the old state, if that is possible.
    pub query: fn(&Old, &New::Query) -> Option<New::Answer>,
}

/// An [`Upgrade`] to `S`, without the type of the old version.
pub struct Previous<S: StateMachine>(pub(crate) Box<dyn Bridge<S>>);

impl<Old: StateMachine, New: StateMachine> From<Upgrade<Old, New>> for Previous<New> {
    fn from(upgrade: Upgrade<Old, New>) -> Self {
        Previous(Box::new(upgrade))
    }
}

/// The functions of an [`Upgrade`], with the old types encoded or erased.
pub(crate) trait Bridge<S: StateMachine>: Send + Sync {
    fn versions(&self) -> (Versions, Convert);

    fn command(&self, command: &S::Command) -> Option<Result<Bytes, CodecError>>;

    fn response(&self, response: &[u8]) -> Result<S::Response, CodecError>;

    /// Returns `None` also if the state is of a still older version.
    fn query(&self, state: &dyn Any, query: &S::Query) -> Option<S::Answer>;
}

impl<Old: StateMachine, New: StateMachine> Bridge<New> for Upgrade<Old, New> {
    fn versions(&self) -> (Versions, Convert) {
        let state = self.state;
        let convert = move |old: Box<dyn Machine>| -> Box<dyn Machine> {
            let old = (old as Box<dyn Any>).downcast();
            Box::new(state(*old.expect("a state has the type of its version")))
        };
        (Versions::of::<Old>(), Arc::new(convert))
    }

    fn command(&self, command: &New::Command) -> Option<Result<Bytes, CodecError>> {
        (self.command)(command).map(|old| Postcard.encode_within(&old, COMMAND_BYTES_MAX))
    }

    fn response(&self, response: &[u8]) -> Result<New::Response, CodecError> {
        Postcard.decode(response).map(self.response)
    }

    fn query(&self, state: &dyn Any, query: &New::Query) -> Option<New::Answer> {
        (self.query)(state.downcast_ref()?, query)
    }
}

impl<Old: StateMachine, New: StateMachine> fmt::Debug for Upgrade<Old, New> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upgrade").finish_non_exhaustive()
    }
}

impl<S: StateMachine> fmt::Debug for Previous<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Previous").finish_non_exhaustive()
    }
}
