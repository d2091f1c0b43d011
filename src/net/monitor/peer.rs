//! Combines the connections to one peer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_proto::connection::{Info, TcpState};
use aqueduct_proto::crypto::PeerKey;

use super::Connection;

/// Loss and long paths rarely delay every answer for this long.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// A remote endpoint with open connections, at one moment.
///
/// All streams from `Stream::connect` in a process have one endpoint, as do those of a listener.
/// An endpoint that uses several keys is one peer for each key.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Peer {
    /// The address with which the connection that it has used last was opened.
    pub address: SocketAddr,
    /// See [`Info::peer_incarnation`]. It identifies the peer, also after a change of address.
    pub incarnation: Option<u64>,
    /// The key with which it has authenticated, in secure mode. Unlike the address, the key tells
    /// devices apart behind a NAT or a proxy.
    pub key: Option<PeerKey>,
    /// The number of its connections.
    pub connections: usize,
    /// The smoothed RTT of the connection that it has used last.
    pub srtt: Option<Duration>,
    /// The time since its last packet on any connection.
    pub since_heard: Duration,
    /// How long it has sent nothing, although data or a probe awaits an answer.
    pub silence: Duration,
}

impl Peer {
    /// Returns whether the silence has lasted for 5 s. On idle connections, a silence begins only
    /// with the next idle probe.
    pub fn is_silent(&self) -> bool {
        self.silence >= SILENT_AFTER
    }

    /// Returns the peers of `connections`, in the order of their addresses.
    pub(super) fn all(connections: &[Connection]) -> Vec<Peer> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for connection in connections.iter().filter(|it| needs_peer(&it.info)) {
            let id = connection.info.peer_incarnation.ok_or(connection.peer);
            groups
                .entry((id, &connection.peer_key))
                .or_default()
                .push(connection);
        }
        let mut peers = Vec::from_iter(groups.values().filter_map(|it| Peer::of(it)));
        peers.sort_by_key(|it| (it.address, it.incarnation));
        peers
    }

    fn of(connections: &[&Connection]) -> Option<Peer> {
        let last = connections.iter().min_by_key(|it| it.info.since_heard)?;
        let since_heard = last.info.since_heard;
        // A connection that was already silent when the peer was last heard has a fault of its own.
        let silences = connections.iter().map(|it| it.info.silence);
        let silence = silences.filter(|it| *it < since_heard + SILENT_AFTER).max();
        Some(Peer {
            address: last.peer,
            incarnation: last.info.peer_incarnation,
            key: last.peer_key.clone(),
            connections: connections.len(),
            srtt: last.info.srtt,
            since_heard,
            silence: silence.unwrap_or_default().min(since_heard),
        })
    }
}

/// Leaves out handshakes, and connections that lack only the last ACK, because their peer may have
/// exited.
fn needs_peer(info: &Info) -> bool {
    match info.state {
        TcpState::SynSent | TcpState::SynReceived | TcpState::TimeWait | TcpState::Closed => false,
        TcpState::Closing | TcpState::LastAck => info.bytes_acked < info.bytes_written,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Listener, Stream};

    #[test]
    fn a_peer_is_silent_only_if_all_its_connections_are() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let _client = Stream::connect(listener.local_addr().unwrap()).unwrap();
        let _server = listener.accept().unwrap();
        let model = listener.monitor().connections().remove(0);
        let connection = |(since_heard, silence)| {
            let mut it = model.clone();
            [it.info.since_heard, it.info.silence] =
                [since_heard, silence].map(Duration::from_secs);
            it
        };
        for (times, is_silent) in [
            ([(14, 0), (9, 0)], false),
            ([(14, 0), (6, 7)], true),
            ([(1, 0), (6, 6)], false),
            ([(14, 0), (600, 580)], false),
            ([(22, 6), (600, 580)], true),
        ] {
            let peers = Peer::all(&times.map(connection));
            let found = Vec::from_iter(peers.iter().map(|it| (it.connections, it.is_silent())));
            assert_eq!(found, [(2, is_silent)], "{times:?}");
        }
    }
}
