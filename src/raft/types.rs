//! What the log and the network require of openraft's type configuration.

pub(crate) mod address;
pub(crate) mod applied;
pub(crate) mod leader_mode;

use std::borrow::Cow;
use std::io;

use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LeaderIdOf, NodeIdOf, NodeOf, SnapshotDataOf};
use openraft::{BasicNode, Membership, Raft, RaftTypeConfig, Vote};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

/// A type configuration with openraft's default terms, votes and memberships. Every such
/// configuration implements it.
pub trait StandardTypes:
    RaftTypeConfig<
        Term = u64,
        Vote = Vote<LeaderIdOf<Self>>,
        Membership = Membership<NodeIdOf<Self>, NodeOf<Self>>,
    >
{
}

impl<C> StandardTypes for C where
    C: RaftTypeConfig<
            Term = u64,
            Vote = Vote<LeaderIdOf<C>>,
            Membership = Membership<NodeIdOf<C>, NodeOf<C>>,
        >
{
}

/// A type configuration for a [`RaftNet`](crate::RaftNet), which has an example.
pub trait NetTypes: StandardTypes<Node: NodeAddr> {
    /// The state machine.
    type Machine: ReceiveSnapshot<Self>;
}

/// A state machine whose snapshots are byte streams. They must follow the [rules for
/// snapshots](crate::RaftNet#snapshots).
pub trait ReceiveSnapshot<C: RaftTypeConfig>:
    RaftStateMachine<C, SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin>
{
    /// Returns an empty snapshot, to which the network writes the leader's.
    ///
    /// # Errors
    /// If it cannot be created. The leader then tries again.
    fn begin_receiving_snapshot(
        &mut self,
    ) -> impl Future<Output = io::Result<Self::SnapshotData>> + Send;
}

/// A node record that provides a network address. Implement it for a custom node type.
pub trait NodeAddr {
    /// Returns the host and port in a form that `ToSocketAddrs` accepts, such as
    /// `"n1.example:7001"` or `"[::1]:7001"`.
    fn addr(&self) -> Cow<'_, str>;
}

impl NodeAddr for BasicNode {
    fn addr(&self) -> Cow<'_, str> {
        Cow::Borrowed(&self.addr)
    }
}

/// openraft's handle for a type configuration and its state machine.
pub type RaftOf<C> = Raft<C, <C as NetTypes>::Machine>;

pub(crate) type SnapshotData<C> = SnapshotDataOf<C, <C as NetTypes>::Machine>;
