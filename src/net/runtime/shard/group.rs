//! [`ShardGroup`]: the shards that serve one address together, and what came to the wrong one.
//!
//! Each has a socket of its own on that address, and the kernel gives a packet to that of its connection's shard ([`steering_byte`]). It
//! cannot do so for all: a train may hold packets of several connections, and UNKNOWN and the kernel's errors name none of ours. Those
//! are passed on here.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{self, Kind, Meta, steering_byte};

use crate::runtime::connection::Udp;
use crate::runtime::context::ShardContext;
use crate::runtime::context::mailbox::{Command, ForwardedPacket};
use crate::runtime::sys::socket::Icmp;
use crate::runtime::sys::{AtomicBool, Mutex, lock};

/// Bytes of an UNKNOWN: its header alone.
const UNKNOWN_LEN: usize = 32;

/// The shards of one address, as one of them sees them.
#[derive(Debug)]
pub(crate) struct ShardGroup {
    all: Box<[Weak<ShardContext>]>,
    own: usize,
    /// The socket of the one who looks.
    pub(crate) udp: Arc<Udp>,
    has_left: AtomicBool,
    shared: Arc<Mutex<GroupState>>,
}

/// What they know in common.
#[derive(Debug)]
struct GroupState {
    /// How many have something to serve, or will have.
    busy: usize,
    /// When the last one who had left may close its socket.
    quiet_at: Time,
}

impl ShardGroup {
    /// Creates a group and returns each member's view of it.
    pub(super) fn views(members: &[(Weak<ShardContext>, Arc<Udp>)]) -> impl Iterator<Item = Self> {
        let shared = Arc::new(Mutex::new(GroupState {
            busy: members.len(),
            quiet_at: Time::ZERO,
        }));
        members
            .iter()
            .enumerate()
            .map(move |(own, (_, udp))| ShardGroup {
                all: members.iter().map(|(context, _)| context.clone()).collect(),
                own,
                udp: udp.clone(),
                has_left: AtomicBool::new(false),
                shared: shared.clone(),
            })
    }

    /// The one who looks has nothing to serve any more, and will not; its socket may close then. When all of them may, once that is so
    /// of all: where one socket closes alone, the kernel puts another in its place, and gives it what is for others.
    pub(crate) fn leave(&self, quiet_at: Time) -> Option<Time> {
        let mut shared = lock(&self.shared);
        shared.quiet_at = shared.quiet_at.max(quiet_at);
        let is_first = !self.has_left.swap(true, Ordering::Relaxed);
        shared.busy -= usize::from(is_first);
        let (busy, quiet_at) = (shared.busy, shared.quiet_at);
        drop(shared);
        if busy == 0 && is_first {
            let others = self.others().filter_map(|index| self.all[index].upgrade());
            others.for_each(|context| context.mailbox.send(Command::Review));
        }
        (busy == 0).then_some(quiet_at)
    }

    /// Undoes [`ShardGroup::leave`].
    pub(super) fn rejoin(&self) {
        let mut shared = lock(&self.shared);
        shared.busy += usize::from(self.has_left.swap(false, Ordering::Relaxed));
    }

    /// Gives a datagram to the shard that it is for, or to all others if it does not say. True if it is another's.
    pub(crate) fn pass_on(&self, meta: &Meta, datagram: &[u8]) -> bool {
        let packet = || ForwardedPacket::Datagram {
            meta: *meta,
            bytes: datagram.into(),
        };
        let Some(byte) = steering_byte(datagram) else {
            if datagram.len() == UNKNOWN_LEN {
                self.tell_others(packet);
            }
            return false;
        };
        let owner = usize::from(byte) % self.all.len();
        owner != self.own && self.tell(owner, packet(), false)
    }

    /// Asks whose packet an error is about: whom it quotes, if that is a SYN, otherwise all others.
    pub(crate) fn pass_error(&self, to: SocketAddr, error: Icmp, quoted: &[u8]) {
        let packet = || ForwardedPacket::Error {
            to,
            error,
            quoted: quoted.into(),
        };
        match wire::quoted(quoted) {
            Some((Kind::Syn, ..)) => {
                let own_id = quoted.get(24).copied().unwrap_or(0);
                self.tell(usize::from(own_id) % self.all.len(), packet(), false);
            }
            Some((kind, ..)) if kind.is_numbered() => self.tell_others(packet),
            _ => {}
        }
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.all.len()).filter(|index| *index != self.own)
    }

    fn tell_others(&self, packet: impl Fn() -> ForwardedPacket) {
        for index in self.others() {
            self.tell(index, packet(), true);
        }
    }

    /// Whether there is somebody to tell.
    fn tell(&self, index: usize, packet: ForwardedPacket, is_for_all: bool) -> bool {
        let context = self.all[index]
            .upgrade()
            .filter(|context| !context.has_ended());
        if let Some(context) = &context {
            context.mailbox.offer(packet, is_for_all);
        }
        context.is_some()
    }
}
