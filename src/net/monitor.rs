//! Totals, and lists of connections and peers, for a listener, an endpoint or the process.
//!
//! ```
//! # use aqueduct_net as aqueduct;
//! use aqueduct::{Listener, Stream};
//!
//! let listener = Listener::bind("127.0.0.1:0")?;
//! // Take the monitor before a server such as axum takes the listener.
//! let monitor = listener.monitor();
//! let client = Stream::connect(listener.local_addr()?)?;
//! let _server = listener.accept()?;
//!
//! assert_eq!(monitor.totals().accepted, 1);
//! assert_eq!(monitor.connections()[0].peer, client.local_addr()?);
//! # Ok::<(), std::io::Error>(())
//! ```

mod peer;

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::connection::Info;
pub use aqueduct_proto::connection::UdpTraffic;
use aqueduct_proto::crypto::PeerKey;

pub use self::peer::Peer;
pub use crate::runtime::totals::{CloseKind, Direction, Totals};
use crate::runtime::{self, ConnectionRef, Shard, Watched};

/// Reads the statistics of a set of connections. It keeps no connection or socket open.
///
/// Each call visits every connection, and locks one at a time. With thousands of them, call it
/// through `spawn_blocking` in an async program.
#[derive(Clone, Debug)]
pub struct Monitor {
    /// `None` stands for all shards of the process.
    shards: Option<Vec<Watched>>,
    directions: &'static [Direction],
}

/// One connection at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Connection {
    /// The local address when it was opened.
    pub local: SocketAddr,
    /// The peer's address when it was opened.
    pub peer: SocketAddr,
    /// The key with which the peer has authenticated, in secure mode.
    pub peer_key: Option<PeerKey>,
    /// Which side has opened it.
    pub direction: Direction,
    /// Its statistics.
    pub info: Info,
}

impl Monitor {
    /// Returns a monitor of all connections of this process, past and future.
    pub fn process() -> Monitor {
        Monitor {
            shards: None,
            directions: Direction::BOTH,
        }
    }

    pub(crate) fn new<'s>(
        shards: impl Iterator<Item = &'s Arc<Shard>>,
        directions: &'static [Direction],
    ) -> Monitor {
        let own = shards.filter(|it| !it.is_inherited());
        Monitor {
            shards: Some(own.map(Watched::new).collect()),
            directions,
        }
    }

    /// Returns the sums over the open and the closed connections.
    pub fn totals(&self) -> Totals {
        let (shards, mut totals) = self.sources();
        let queues = shards
            .iter()
            .filter_map(|it| it.add_to(&mut totals, self.directions));
        let mut queues = Vec::from_iter(queues);
        queues.sort_unstable_by_key(Arc::as_ptr);
        queues.dedup_by_key(|it| Arc::as_ptr(it));
        totals.accept_queue = queues.iter().map(|it| it.len()).sum();
        totals
    }

    /// Returns the open connections, whoever owns their streams.
    pub fn connections(&self) -> Vec<Connection> {
        let describe = |conn: ConnectionRef| Connection {
            local: conn.local_addr(),
            peer: conn.peer,
            peer_key: conn.inspect(|state| state.connection().peer_key().cloned()),
            direction: conn.direction,
            info: conn.info(),
        };
        let (shards, _) = self.sources();
        shards
            .iter()
            .filter_map(Watched::shard)
            .flat_map(|shard| shard.connections())
            .filter(|conn| self.directions.contains(&conn.direction))
            .map(describe)
            .collect()
    }

    /// Returns the remote endpoints of the open connections. A silent one shows an outage while its
    /// connections still wait.
    pub fn peers(&self) -> Vec<Peer> {
        Peer::all(&self.connections())
    }

    fn sources(&self) -> (Vec<Watched>, Totals) {
        match &self.shards {
            Some(shards) => (shards.clone(), Totals::default()),
            None => runtime::watched(),
        }
    }
}
