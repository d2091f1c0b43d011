//! [`StateMachine`], the application's replicated type.

pub(crate) mod audit;
mod digest;
mod encoded;
pub(crate) mod query;
pub(crate) mod schema;
pub(crate) mod sessions;
mod upgrade;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::encoded::Machine;
pub(crate) use self::encoded::{Response, Versions};
pub use self::upgrade::{Previous, Upgrade};

/// The largest encoded command, and the largest query or answer that passes between members.
pub(crate) const COMMAND_BYTES_MAX: usize = 4 << 20;

/// A deterministic state machine, of which every Raft node or chain replica runs a copy.
///
/// The state and the commands are stored with postcard, and a later version of the program is refused
/// if it would misread them. Each message may take up to 4 MiB. `clone` runs under the replica's lock
/// for each snapshot and checksum, so it should be cheap. The clone must not see later commands.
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
///
/// # Changing the types
///
/// postcard stores neither names nor kinds of numbers, so changed types can decode old data as
/// other values. A node therefore records the shape of the state and the commands. If it would
/// misread its data, it does not start, names the type and the difference, and changes none of that
/// data. A node without a snapshot has no state to misread, and a backup has no commands. Members
/// with such different types, or with different responses, do not replicate to each other.
///
/// | Change | Result |
/// |---|---|
/// | Appending a variant, or widening an integer of 16 bits or more | Accepted |
/// | Renaming a type, field or variant; wrapping a value in a newtype | Accepted |
/// | Inserting or reordering variants, or removing any but the last | Refused |
/// | Appending a variant and renaming the one before it, without `#[serde(alias)]` | Refused |
/// | Adding, removing or reordering fields; changing a sign or any other type | Refused |
/// | Turning a sequence into a set | Refused |
///
/// A `RaftNode` fails a command with `NotUpgraded` while a member lacks its variant or has too narrow
/// an integer. For a refused change, add a version with an [`Upgrade`].
///
/// A new name in place of an old one counts as a rename. To give an old name to a new variant, rename
/// the old one in one release, and append the new one in the next. Data without a record of its
/// types opens unchecked, and gains one.
///
/// To find the shapes, a node calls your `Deserialize` implementations when it starts, at times
/// with made-up values. It catches their panics, but a panic hook still sees them. The description
/// of the types may take up to 1 MiB.
///
/// # Changing `apply`
///
/// A restart applies the latest commands again, so a changed `apply` would rewrite history. Give a
/// new rule a new command or an [`Upgrade`] instead.
///
/// To notice a mistake, each node takes checksums of its state, as a snapshot would restore it. They
/// include all text and the order of every sequence, but not the order within a map or set. A type
/// counts as a set if its name ends in `Set`. They also reveal a changed type that the shapes do not show.
///
/// No node can know which state is right, so a checksum never changes a state or stops a running node.
///
/// | Finding | What happens |
/// |---|---|
/// | A replay gives another state than the last run had | `start` fails with `NodeError::OtherState` |
/// | Members have different states | Every member reports who agrees with whom, for as long as that lasts |
/// | A member's state differs from the leader's or the head's | That node answers its linearizable reads. The member keeps voting, storing and applying |
/// | A member that has heard of a difference falls so far behind that it needs a snapshot | It first sets its own state aside, in the directory `aside`. It keeps up to three such states |
/// | A majority of the voters agree with each other, and not with the Raft leader | The leader hands over to one of them |
///
/// States also differ if they only write equal values differently. So does a `DateTime<Local>` on
/// hosts in different time zones, and a state that a new release writes as another variant.
///
/// A checksum clones, encodes and decodes the state, so it needs as much memory as a snapshot. If it takes
/// more than 40 ms, the next one comes after 25 to 50 times as long. These differences are not detected:
///
/// * Those in a field with `#[serde(skip)]` or in a response alone, and those that are overwritten before
///   the next checksum.
/// * Those in a state whose encoding varies, such as a `HashMap` that is written as a sequence or as text.
/// * Those in the order within a map or set, even if the type keeps that order, as `IndexMap` does.
/// * Those in a replay after the last checksum before a crash.
/// * Those between members whose state takes over a second to clone, or in a chain a quarter of a lease.
///
/// # Depth of values
///
/// A command, query or response may be nested 256 levels deep. A state has no such limit, and
/// neither has what a node has already stored. Keep a state shallow all the same, because it is
/// cloned, encoded and dropped by recursion.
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

    /// Applies the command at `index`, which increases from call to call, with gaps. After a
    /// restart, it runs again for the commands since the last snapshot.
    ///
    /// It must give the same result on every replica, so it must not depend on a clock, randomness
    /// or the order of a `HashMap`. Nor may it read a field with `#[serde(skip)]`, which a snapshot
    /// loses. It must not panic, whatever a client has sent: every replica would, on every start.
    fn apply(&mut self, index: u64, command: Self::Command) -> Self::Response;

    /// Reads the state. It must not change a field that is serialized, so give a cache or a counter
    /// in a `Cell` or a lock `#[serde(skip)]`.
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
