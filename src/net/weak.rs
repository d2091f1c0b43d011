//! Handles with which a server of the other aqueduct crates frees its address. They keep nothing open.

use std::sync::{Arc, Weak};
use std::time::Duration;

use aqueduct_proto::error::ResetCode;

use crate::listener::Listening;
use crate::runtime::{self, ConnectionRef, Shard, SharedConnection};
use crate::{Listener, Stream};

/// How long [`WeakListener::vacate`] waits for the peers to close their connections.
const PEERS_WAIT: Duration = Duration::from_secs(1);

/// Refers to a listener, and to its sockets, which may outlive it.
#[derive(Clone, Debug)]
pub struct WeakListener {
    listening: Weak<Listening>,
    /// There is at least one.
    shards: Vec<Weak<Shard>>,
}

impl WeakListener {
    /// Returns a handle to `listener`.
    pub fn new(listener: &Listener) -> Self {
        WeakListener {
            listening: Arc::downgrade(&listener.listening),
            shards: listener.shards().map(Arc::downgrade).collect(),
        }
    }

    /// Returns whether the listener was dropped, and its sockets are closed.
    pub fn is_gone(&self) -> bool {
        self.shards.iter().all(|it| it.strong_count() == 0)
    }

    /// Stops listening as if all handles were dropped. Their `accept` fails from now on.
    pub fn close(&self) {
        if let Some(listening) = self.listening.upgrade() {
            listening.close();
        }
    }

    /// Closes the sockets of a closed or dropped listener, after waiting up to a second for its
    /// connections to end.
    ///
    /// They stay open if an endpoint or a stream still uses them, or if a peer lacks written data.
    ///
    /// # Cancel safety
    /// The sockets then close by themselves, after their last connection.
    pub async fn vacate(&self) {
        // Only the shards know whether their sockets have closed. A binding leaves the list of dropped
        // ones, or never enters it, as soon as another thread has begun to close them.
        let shards = Vec::from_iter(self.shards.iter().filter_map(Weak::upgrade));
        if shards.iter().any(|it| it.is_inherited() || it.is_owned()) {
            return;
        }
        let deadline = runtime::now() + PEERS_WAIT;
        for shard in &shards {
            shard.until_idle(deadline).await;
        }
        // An unacknowledged FIN does not keep the sockets open.
        if !(shards.iter()).any(|it| it.has_streams() || it.has_unacked_data()) {
            shards.iter().for_each(Shard::close_now);
        }
    }
}

impl PartialEq for WeakListener {
    fn eq(&self, other: &Self) -> bool {
        self.listening.ptr_eq(&other.listening)
    }
}

/// Refers to a connection, also while it delivers the data of a dropped stream.
#[derive(Debug)]
pub struct WeakStream {
    shard: Weak<Shard>,
    shared: Weak<SharedConnection>,
}

impl WeakStream {
    /// Returns a handle to the connection of `stream`.
    pub fn new(stream: &Stream) -> Self {
        WeakStream {
            shard: Arc::downgrade(&stream.conn().shard),
            shared: Arc::downgrade(&stream.conn().shared),
        }
    }

    /// Returns whether the stream was dropped, and its connection has ended.
    pub fn is_gone(&self) -> bool {
        self.shared.strong_count() == 0
    }

    /// Resets the connection, unless it has ended.
    pub fn abort(&self) {
        if let (Some(shard), Some(shared)) = (self.shard.upgrade(), self.shared.upgrade()) {
            let conn = ConnectionRef { shard, shared };
            conn.with(|state, _| state.connection().abort(ResetCode::ABORTED));
            conn.wake_all();
        }
    }
}
