//! [`Relay`]: stands before a node, so that what goes between it and another one can be cut.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::net::UdpSocket;

/// From which address to which nothing goes, whoever has begun.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cuts(Arc<Mutex<BTreeSet<(SocketAddr, SocketAddr)>>>);

impl Cuts {
    /// Neither side hears anything of the other any more.
    pub(crate) fn between(&self, side: &[SocketAddr], other: &[SocketAddr]) {
        self.one_way(side, other);
        self.one_way(other, side);
    }

    pub(crate) fn one_way(&self, from: &[SocketAddr], to: &[SocketAddr]) {
        let mut cuts = self.0.lock().unwrap();
        for a in from {
            cuts.extend(to.iter().map(|b| (*a, *b)));
        }
    }

    pub(crate) fn heal(&self) {
        self.0.lock().unwrap().clear();
    }

    fn is_cut(&self, a: SocketAddr, b: SocketAddr) -> bool {
        self.0.lock().unwrap().contains(&(a, b))
    }
}

/// The longest datagram.
const DATAGRAM_MAX: usize = 65_535;

/// Carries what comes at `front` to a node, each sender over a socket of his own, and the answers back. For a task of its own.
pub(crate) async fn relay(front: UdpSocket, node: SocketAddr, cuts: Cuts) {
    let front = Arc::new(front);
    let mut ways: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
    let mut answers = tokio::task::JoinSet::new();
    let mut datagram = vec![0; DATAGRAM_MAX];
    loop {
        // On loopback an error says that somebody does not listen: he may later.
        let Ok((len, from)) = front.recv_from(&mut datagram).await else {
            continue;
        };
        let way = match ways.entry(from) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let way = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
                way.connect(node).await.unwrap();
                answers.spawn(back(way.clone(), front.clone(), (node, from), cuts.clone()));
                new.insert(way)
            }
        };
        if !cuts.is_cut(from, node) {
            let _ = way.send(&datagram[..len]).await;
        }
    }
}

async fn back(
    way: Arc<UdpSocket>,
    front: Arc<UdpSocket>,
    ends: (SocketAddr, SocketAddr),
    cuts: Cuts,
) {
    let mut datagram = vec![0; DATAGRAM_MAX];
    loop {
        let Ok(len) = way.recv(&mut datagram).await else {
            continue;
        };
        if !cuts.is_cut(ends.0, ends.1) {
            let _ = front.send_to(&datagram[..len], ends.1).await;
        }
    }
}
