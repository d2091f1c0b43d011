//! [`Siblings`]: the shards that serve one address together, and what came to the wrong one.
//!
//! Each has a socket of its own on that address, and the kernel gives a packet to that of its connection's shard ([`steering_byte`]). It
//! cannot do so for all: a train may hold packets of several connections, and UNKNOWN and the kernel's errors name none of ours. Those
//! are passed on here.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use aqueduct_proto::connection::IcmpError;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{self, Kind, Meta, steering_byte};

use super::lock;
use super::mailbox::Command;
use super::platform::{AtomicBool, Mutex};
use super::port::Port;
use super::shard::Shard;

/// Bytes of an UNKNOWN: its header alone.
const UNKNOWN_LEN: usize = 32;

/// What came to another shard's socket.
#[derive(Debug)]
pub(crate) enum Stray {
    Datagram {
        meta: Meta,
        bytes: Box<[u8]>,
    },
    /// An ICMP error about a packet to this address, which it quotes.
    Error {
        to: SocketAddr,
        error: IcmpError,
        quoted: Box<[u8]>,
    },
}

impl Stray {
    pub(super) fn len(&self) -> usize {
        match self {
            Stray::Datagram { bytes, .. } => bytes.len(),
            Stray::Error { quoted, .. } => quoted.len(),
        }
    }
}

/// The shards of one address, as one of them sees them.
#[derive(Debug)]
pub(crate) struct Siblings {
    all: Box<[Weak<Shard>]>,
    own: usize,
    /// The socket of the one who looks.
    pub(super) port: Arc<Port>,
    has_left: AtomicBool,
    together: Arc<Mutex<Together>>,
}

/// What they know in common.
#[derive(Debug)]
struct Together {
    /// How many have something to serve, or will have.
    busy: usize,
    /// When the last one who had left may close its socket.
    quiet_at: Time,
}

impl Siblings {
    /// Makes these shards siblings, each with its socket.
    pub(crate) fn introduce(shards: &[(Arc<Shard>, Arc<Port>)]) {
        let together = Arc::new(Mutex::new(Together {
            busy: shards.len(),
            quiet_at: Time::ZERO,
        }));
        for (own, (shard, port)) in shards.iter().enumerate() {
            let all = shards.iter().map(|(shard, _)| Arc::downgrade(shard));
            shard.meet(Siblings {
                all: all.collect(),
                own,
                port: port.clone(),
                has_left: AtomicBool::new(false),
                together: together.clone(),
            });
        }
    }

    /// The one who looks has nothing to serve any more, and will not; its socket may close then. When all of them may, once that is so
    /// of all: where one socket closes alone, the kernel puts another in its place, and gives it what is for others.
    pub(super) fn leave(&self, quiet_at: Time) -> Option<Time> {
        let mut together = lock(&self.together);
        together.quiet_at = together.quiet_at.max(quiet_at);
        let is_news = !self.has_left.swap(true, Ordering::Relaxed);
        together.busy -= usize::from(is_news);
        let (busy, quiet_at) = (together.busy, together.quiet_at);
        drop(together);
        if busy == 0 && is_news {
            let others = self.others().filter_map(|index| self.all[index].upgrade());
            others.for_each(|shard| shard.mailbox.send(Command::Review));
        }
        (busy == 0).then_some(quiet_at)
    }

    /// Gives a datagram to the shard that it is for, or to all others if it does not say. True if it is another's.
    pub(super) fn pass_on(&self, meta: &Meta, datagram: &[u8]) -> bool {
        let stray = || Stray::Datagram {
            meta: *meta,
            bytes: datagram.into(),
        };
        let Some(byte) = steering_byte(datagram) else {
            if datagram.len() == UNKNOWN_LEN {
                self.tell_others(stray);
            }
            return false;
        };
        let owner = usize::from(byte) % self.all.len();
        owner != self.own && self.tell(owner, stray(), false)
    }

    /// Asks whose packet an error is about: whom it quotes, if that is a SYN, otherwise all others.
    pub(super) fn pass_error(&self, to: SocketAddr, error: IcmpError, quoted: &[u8]) {
        let stray = || Stray::Error {
            to,
            error,
            quoted: quoted.into(),
        };
        match wire::quoted(quoted) {
            Some((Kind::Syn, ..)) => {
                let own_id = quoted.get(24).copied().unwrap_or(0);
                self.tell(usize::from(own_id) % self.all.len(), stray(), false);
            }
            Some((kind, ..)) if kind.is_numbered() => self.tell_others(stray),
            _ => {}
        }
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.all.len()).filter(|index| *index != self.own)
    }

    fn tell_others(&self, stray: impl Fn() -> Stray) {
        for index in self.others() {
            self.tell(index, stray(), true);
        }
    }

    /// Whether there is somebody to tell.
    fn tell(&self, index: usize, stray: Stray, is_for_all: bool) -> bool {
        let shard = self.all[index].upgrade().filter(|shard| !shard.has_ended());
        if let Some(shard) = &shard {
            shard.mailbox.offer(stray, is_for_all);
        }
        shard.is_some()
    }
}
