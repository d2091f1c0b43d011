//! Shards that share one address, and the forwarding of packets between them.
//!
//! Each shard has its own socket on the address, and the kernel steers each packet to the shard of
//! its connection ([`steering_byte`]). It cannot steer everything: a GRO batch may mix connections,
//! and UNKNOWN packets and ICMP errors carry no local connection ID. Those are forwarded here.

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

/// The length of an UNKNOWN packet, which is only a header.
const UNKNOWN_LEN: usize = 32;

/// One member's view of the shards that share an address.
#[derive(Debug)]
pub(crate) struct ShardGroup {
    all: Box<[Weak<ShardContext>]>,
    own: usize,
    /// The socket of this member shard.
    pub(crate) udp: Arc<Udp>,
    has_left: AtomicBool,
    shared: Arc<Mutex<GroupState>>,
}

/// The state that all members share.
#[derive(Debug)]
struct GroupState {
    /// The number of members that have connections or may still get some.
    busy: usize,
    /// The latest end of TIME_WAIT among the member shards that have finished and left the group.
    time_wait_end: Time,
}

impl ShardGroup {
    /// Creates a group and returns each member's view of it.
    pub(super) fn views(members: &[(Weak<ShardContext>, Arc<Udp>)]) -> impl Iterator<Item = Self> {
        let shared = Arc::new(Mutex::new(GroupState {
            busy: members.len(),
            time_wait_end: Time::ZERO,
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

    /// Records that this member is finished, and needs its socket only until `time_wait_end`.
    ///
    /// Once all members have left, returns the time at which their sockets may close. They must
    /// close together: if one closed early, the kernel would renumber the rest and misroute
    /// packets.
    pub(crate) fn leave(&self, time_wait_end: Time) -> Option<Time> {
        let mut shared = lock(&self.shared);
        shared.time_wait_end = shared.time_wait_end.max(time_wait_end);
        let is_first = !self.has_left.swap(true, Ordering::Relaxed);
        shared.busy -= usize::from(is_first);
        let (busy, time_wait_end) = (shared.busy, shared.time_wait_end);
        drop(shared);
        if busy == 0 && is_first {
            let others = self.other_shards();
            others.for_each(|context| context.mailbox.send(Command::CheckFinished));
        }
        (busy == 0).then_some(time_wait_end)
    }

    pub(super) fn other_shards(&self) -> impl Iterator<Item = Arc<ShardContext>> {
        self.others().filter_map(|index| self.all[index].upgrade())
    }

    /// Undoes [`ShardGroup::leave`].
    pub(super) fn rejoin(&self) {
        let mut shared = lock(&self.shared);
        shared.busy += usize::from(self.has_left.swap(false, Ordering::Relaxed));
    }

    /// Forwards a datagram to the shard that owns it, or an UNKNOWN packet to all other shards.
    /// Returns true if the caller must not process it.
    pub(crate) fn forward_datagram(&self, meta: &Meta, datagram: &[u8]) -> bool {
        let packet = || ForwardedPacket::Datagram {
            meta: *meta,
            bytes: datagram.into(),
        };
        let Some(byte) = steering_byte(datagram) else {
            if datagram.len() == UNKNOWN_LEN {
                self.broadcast(packet);
            }
            return false;
        };
        let owner = usize::from(byte) % self.all.len();
        owner != self.own && self.send_to(owner, packet(), false)
    }

    /// Returns the shard that a steering byte selects, unless that is this one.
    pub(crate) fn other_shard(&self, byte: u8) -> Option<Arc<ShardContext>> {
        let index = usize::from(byte) % self.all.len();
        self.all[index].upgrade().filter(|_| index != self.own)
    }

    /// Forwards an ICMP error. If it quotes a SYN, it goes to the shard that sent the SYN.
    /// Otherwise it goes to all other shards.
    pub(crate) fn forward_error(&self, to: SocketAddr, error: Icmp, quoted: &[u8]) {
        let packet = || ForwardedPacket::Error {
            to,
            error,
            quoted: quoted.into(),
        };
        match wire::quoted(quoted) {
            Some((Kind::Syn, ..)) => {
                let own_id = quoted.get(24).copied().unwrap_or(0);
                self.send_to(usize::from(own_id) % self.all.len(), packet(), false);
            }
            Some((kind, ..)) if kind.is_numbered() => self.broadcast(packet),
            _ => {}
        }
    }

    fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.all.len()).filter(|index| *index != self.own)
    }

    fn broadcast(&self, packet: impl Fn() -> ForwardedPacket) {
        for index in self.others() {
            self.send_to(index, packet(), true);
        }
    }

    /// Forwards a packet to one shard. Returns false if that shard has ended.
    fn send_to(&self, index: usize, packet: ForwardedPacket, is_broadcast: bool) -> bool {
        let context = self.all[index]
            .upgrade()
            .filter(|context| !context.has_ended());
        if let Some(context) = &context {
            context.mailbox.offer(packet, is_broadcast);
        }
        context.is_some()
    }
}
