//! Protocol internals: the sans-I/O state machine of one connection.
//!
//! ```text
//!            handle_packet, handle_timeout, handle_icmp          write, read, shutdown, ...
//!                        |                                               |
//!                        v                                               v
//!    inbound -> recovery (packets)  +  stream (bytes)  +  lifecycle (two halves)  <- application
//!                        |
//!                        v
//!    outbound: poll_transmit          poll_event            poll_timeout
//! ```
//!
//! A driver must keep the contracts of `docs/ARCHITECTURE.md`. In particular, it polls transmits,
//! events and the timeout after the inputs of each instant (C1), and never lets `now` decrease
//! (C2). The output then depends only on the configuration, seed and inputs (C3).

mod ack;
mod application;
mod close;
mod crowd;
mod datagrams;
mod discard;
mod event;
mod fec;
mod handshake;
mod icmp;
mod idle;
mod idle_probe;
mod inbound;
mod lifecycle;
mod memory;
mod mtu;
mod outbound;
mod outstanding;
mod packed;
mod path;
mod random;
mod receive_limit;
mod remainder;
mod secure;
mod stats;
mod timers;
mod trace;

use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::congestion::Setup;
use crate::error::{CloseReason, ResetCode, Unreachable};
use crate::recovery::{Outcome, Recovery};
use crate::stream::{Assembler, RecvCredit, SendBuffer, SendCredit};
use crate::time::{Deadline, Time, Timer};
use crate::wire::{ConnectionId, Ecn, Offset, PacketNumber, TruncatedNumber, Window};

use ack::Acks;
use ack::imm::Imm;
use crowd::Turn;
use datagrams::Datagrams;
use discard::{Truncation, Undelivered};
use event::Pending;
use fec::Fec;
use handshake::open::Rendezvous;
use handshake::{Handshake, SynSent};
use idle::Idle;
use idle_probe::IdleProbe;
use lifecycle::{FinOrder, RecvHalf, SendHalf};
use memory::autotune::WindowTuner;
use memory::budget::Account;
use memory::stall::Standing;
use mtu::Mtu;
use path::Path;
use path::silence::Silence;
use random::Random;
use receive_limit::ReceiveLimit;
use remainder::RemainderRequests;
use secure::Secure;
use stats::info::Counters;
use stats::limits::Limits;
use timers::Timers;

pub use self::lifecycle::TcpState;
pub use application::{ReadError, WriteError};
pub use close::Linger;
#[expect(deprecated, reason = "it is a released path")]
pub use crowd::Crowd;
pub use datagrams::DatagramError;
pub use event::{Event, Farewell, LastAck};
pub(crate) use memory::autotune::SMALL_WINDOW;
pub use memory::budget::Budget;
pub use memory::stall::Eviction;
pub use packed::Packed;
#[doc(hidden)]
pub use receive_limit::Inflow;
pub use stats::info::Info;
#[doc(hidden)]
pub use stats::info::Load;

/// Bytes of the base header: a packet's size without its payload, ACK block and options.
const HEADER_BYTES: usize = 32;

/// What the third packet of a handshake proves, from which a server makes its connection.
#[derive(Clone, Debug)]
pub struct PassiveOpen {
    /// The peer's address.
    pub remote: SocketAddr,
    /// The local address it wrote to.
    pub local_ip: Option<IpAddr>,
    /// This side's connection id (promised in the SYNACK).
    pub local_cid: ConnectionId,
    /// The peer's.
    pub peer_cid: ConnectionId,
    /// The first packet number that this side will use (promised in the SYNACK).
    pub local_first: PacketNumber,
    /// The peer's first.
    pub peer_first: PacketNumber,
    /// The window of the peer's SYN.
    pub window: Window,
    /// The window that the SYNACK promised to the peer.
    pub promised_window: Window,
    /// The largest datagram that the peer takes.
    pub max_datagram: u16,
    /// Time since the SYNACK was made: a round trip, if nothing was lost.
    pub rtt: Option<Duration>,
    /// The peer's longest acknowledgement delay.
    pub max_ack_delay: Option<Duration>,
    /// The peer's idle timeout.
    pub idle_timeout: Option<Duration>,
    /// The peer's largest DGRAM payload.
    pub dgram_max: Option<u16>,
    /// The peer's features.
    pub features: Option<u32>,
    /// The peer's incarnation.
    pub incarnation: Option<u64>,
}

/// What a client chooses, or its endpoint for it.
#[derive(Clone, Debug)]
pub struct ActiveOpen {
    /// Where to.
    pub remote: SocketAddr,
    /// This side's connection id, random.
    pub local_cid: ConnectionId,
    /// The first packet number, random in 1..2^30.
    pub local_first: PacketNumber,
    /// 0, or the rendezvous token.
    pub service: u64,
    /// This endpoint's incarnation.
    pub incarnation: u64,
    /// A round trip measured earlier to this address.
    pub cached_rtt: Option<Duration>,
}

/// An ICMP error about a packet that this side sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IcmpError {
    /// Port unreachable: the peer's host is there, its socket is not.
    PortUnreachable,
    /// Host or network unreachable, or filtered.
    Unreachable,
}

/// How far the connection is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Phase {
    /// The peer's id is not known yet.
    Opening,
    /// Packets flow.
    Open,
    /// Nothing more is sent or taken, but for a last RST.
    Over,
}

/// One connection. Its driver feeds it packets and time, and drains what it wants to send and to say.
///
/// It and its parts implement serde's traits for [`Connection::pack`] alone: that form leaves buffers out, and is not stable.
#[derive(Debug, Serialize, Deserialize)]
pub struct Connection {
    #[serde(skip)]
    config: Arc<Config>,
    random: Random,
    /// The latest `now`, for C2.
    latest: Time,
    phase: Phase,
    #[serde(skip)]
    handshake: Handshake,
    #[serde(skip)]
    rendezvous: Option<Box<Rendezvous>>,
    #[serde(skip)]
    secure: Option<AssertUnwindSafe<Box<Secure>>>,
    local_cid: ConnectionId,
    local_first: PacketNumber,
    peer: Option<Peer>,
    /// As `connect` or `accept` knew it.
    #[serde(with = "packed::address")]
    remote: SocketAddr,
    path: Path,
    mtu: Mtu,
    /// The first number that the last batch could use.
    batch_from: PacketNumber,

    send: SendBuffer,
    send_half: SendHalf,
    send_credit: SendCredit,
    assembler: Assembler,
    recv_half: RecvHalf,
    recv_credit: RecvCredit,
    receive_limit: ReceiveLimit,
    datagrams: Datagrams,
    fec: Fec,
    tuner: WindowTuner,
    #[serde(skip)]
    account: Account,
    /// How far both directions had come when the connection was last found to hold memory.
    standing: Standing,
    /// A write was refused because the endpoint's memory is used up.
    lacks_memory: bool,
    fin_order: FinOrder,
    fin_ever_sent: bool,
    /// The application shut its reading down: what arrives behind this offset is thrown away.
    read_shut_at: Option<Offset>,
    truncation: Option<Truncation>,
    /// Set only by a failure, and a failed connection is never packed.
    #[serde(skip)]
    undelivered: Undelivered,
    remainder: RemainderRequests,

    recovery: Recovery,
    /// Scratch for what recovery says; empty between calls.
    #[serde(skip)]
    outcome: Outcome,
    acks: Acks,
    idle: Idle,
    idle_probe: IdleProbe,
    timers: Timers,
    limits: Limits,
    silence: Silence,
    wants: Wants,
    /// The end of what the peer's application has read.
    read_by_peer: Offset,
    unread_at_peer: u32,
    /// What our last ACK block said to be unread here.
    reported_unread: u32,
    unsent_acks: u32,
    /// Verified port-unreachables since the peer was last heard.
    unreachables: u8,
    /// A further one counts only for a packet from here on.
    unreachable_below: PacketNumber,
    /// The latest routing error since the peer was last heard. It explains a user timeout.
    soft_error: Option<Unreachable>,
    /// Back-off of the zero-window probe.
    window_probes: u32,
    imm: Imm,
    /// Both sides count ECN marks in their ACK blocks.
    counts_marks: bool,
    /// The mark of the batch that is being built.
    mark: Option<Ecn>,

    /// Why the connection failed, until somebody was told.
    #[serde(skip)]
    failure: Option<CloseReason>,
    failed: bool,
    reset_code: Option<ResetCode>,
    /// The owner is gone.
    released: bool,
    /// The owner left data unread, or more came: RST when our own data is delivered.
    reset_at_end: bool,
    /// A writer met a full buffer.
    writer_waits: bool,
    /// The latest write was not taken whole: its writer has more to say.
    write_is_cut: bool,
    /// Whether other connections leave room for what this one sends.
    turn: Turn,
    /// The send buffer is small because of them.
    is_crowded: bool,
    #[serde(skip)]
    pending: Pending,
    counters: Counters,
}

/// What is known of the peer once the handshake is done.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Peer {
    cid: ConnectionId,
    incarnation: Option<u64>,
}

/// Packets that want to leave, apart from data and acknowledgements.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Wants {
    /// Ack-eliciting packets of an expired probe timeout.
    probes: u8,
    /// A liveness PROBE: keep-alive, zero window, third packet of the handshake, old path.
    liveness: bool,
    /// A segment smaller than the window rule likes, because it waited long enough.
    small_segment: bool,
    /// RST, the last packet.
    reset: Option<ResetCode>,
    /// When the first of the probe timeouts in a row expired that nobody has answered.
    unanswered_from: Time,
}

impl Connection {
    /// A connection that this side opens; its SYN is the first thing that it transmits.
    pub fn connect(now: Time, open: ActiveOpen, config: Arc<Config>, seed: u64) -> Self {
        let mut connection = Self::new(
            now,
            open.remote,
            None,
            open.local_cid,
            open.local_first,
            config,
            seed,
        );
        connection.rendezvous = Rendezvous::of(&open);
        connection.idle_probe = IdleProbe::new(true);
        connection.set_incarnation(open.incarnation);
        connection.handshake = Handshake::SynSent(Box::new(SynSent::new(now, &open)));
        connection
            .timers
            .set(Timer::Connect, now + connection.config.connect_timeout());
        connection
    }

    /// A connection that a third packet opens; hand that packet to [`Connection::handle_packet`] next.
    pub fn accept(now: Time, open: PassiveOpen, config: Arc<Config>, seed: u64) -> Self {
        let (remote, first) = (open.remote, open.local_first);
        let mut connection = Self::new(
            now,
            remote,
            open.local_ip,
            open.local_cid,
            first,
            config,
            seed,
        );
        connection.recv_credit = RecvCredit::new(open.promised_window.get());
        connection.on_terms(
            now,
            handshake::open::PeerTerms {
                cid: open.peer_cid,
                first: open.peer_first,
                window: open.window,
                max_datagram: open.max_datagram,
                max_ack_delay: open.max_ack_delay,
                idle_timeout: open.idle_timeout,
                dgram_max: open.dgram_max,
                features: open.features,
                incarnation: open.incarnation,
                rtt: open.rtt,
            },
        );
        connection
    }

    fn new(
        now: Time,
        remote: SocketAddr,
        local_ip: Option<IpAddr>,
        local_cid: ConnectionId,
        local_first: PacketNumber,
        config: Arc<Config>,
        seed: u64,
    ) -> Self {
        let mtu = Mtu::new(remote, config.udp_payload_max(), config.udp_payload_max());
        Connection {
            random: Random::new(seed),
            latest: now,
            phase: Phase::Opening,
            handshake: Handshake::Done,
            rendezvous: None,
            secure: config.is_secure().then(AssertUnwindSafe::default),
            local_cid,
            local_first,
            peer: None,
            remote,
            path: Path::new(remote, local_ip),
            send: SendBuffer::new(config.send_buffer()),
            send_half: SendHalf::Open,
            send_credit: SendCredit::new(Window::new(0)),
            assembler: Assembler::new(),
            recv_half: RecvHalf::Open,
            recv_credit: RecvCredit::new(config.receive_window()),
            receive_limit: ReceiveLimit::default(),
            datagrams: Datagrams::default(),
            fec: Fec::default(),
            tuner: WindowTuner::new(now, &config),
            account: Account::default(),
            standing: Standing::Moves,
            lacks_memory: false,
            fin_order: FinOrder::None,
            fin_ever_sent: false,
            read_shut_at: None,
            truncation: None,
            undelivered: Undelivered::default(),
            remainder: RemainderRequests::default(),
            recovery: Recovery::new(
                local_first,
                config.congestion().clone(),
                Setup {
                    mtu: mtu.size(),
                    seed,
                    loss_tolerance: config.loss_tolerance(),
                    max_burst_segments: config.max_burst_segments(),
                },
            ),
            mtu,
            batch_from: local_first,
            outcome: Outcome::default(),
            acks: Acks::new(PacketNumber::new(1), config.max_ack_delay()),
            idle: Idle::new(now, config.user_timeout(), config.keepalive()),
            idle_probe: IdleProbe::new(false),
            timers: Timers::default(),
            limits: Limits::default(),
            silence: Silence::new(now),
            wants: Wants::default(),
            read_by_peer: Offset::ZERO,
            unread_at_peer: 0,
            reported_unread: 0,
            unsent_acks: 0,
            unreachables: 0,
            unreachable_below: local_first,
            soft_error: None,
            window_probes: 0,
            imm: Imm::default(),
            counts_marks: false,
            mark: None,
            failure: None,
            failed: false,
            reset_code: None,
            released: false,
            reset_at_end: false,
            writer_waits: false,
            write_is_cut: false,
            turn: Turn::Any,
            is_crowded: false,
            pending: Pending::default(),
            counters: Counters::default(),
            config,
        }
    }

    /// What happened since the last call.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.pending.take()
    }

    /// When to call [`Connection::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Deadline> {
        if self.phase == Phase::Over {
            return None;
        }
        let delayed_ack = self.acks.deadline().map(|at| Deadline {
            at,
            why: Timer::AckDelay,
        });
        let recovery = Deadline::earlier(self.recovery.deadline(), delayed_ack);
        let timers = Deadline::earlier(self.timers.next(), recovery);
        Deadline::earlier(timers, self.idle_probe_deadline())
    }

    /// Notes the time of an input (C2).
    fn advance(&mut self, now: Time) {
        debug_assert!(
            now >= self.latest,
            "time ran backwards: {now:?} after {:?}",
            self.latest
        );
        self.latest = self.latest.max(now);
    }

    /// What an ACK block's `ack_offset` says: the FIN is one virtual byte after the last.
    fn ack_offset(&self) -> Offset {
        match self.recv_half {
            RecvHalf::AllReceived(size) | RecvHalf::AllRead(size) => size.plus(1),
            _ => self.assembler.rcv_nxt(),
        }
    }

    /// The most that a datagram may carry now, as the window rules count it.
    fn mss(&self) -> u64 {
        u64::from(self.mtu.size())
    }

    /// Whether anything sent waits for its acknowledgement.
    fn is_in_flight(&self) -> bool {
        self.recovery.oldest_in_flight().is_some()
    }

    /// Bytes that may be in flight now: the congestion window, or while it shrinks how far it has come.
    pub fn flight_limit(&self) -> u64 {
        self.recovery.bytes_in_flight() + self.recovery.cwnd_room()
    }

    /// Whether `number` (truncated, as quoted to us) is one of our packets in flight.
    fn is_outstanding(&self, number: TruncatedNumber) -> bool {
        let number = number.expand(self.recovery.next_number());
        self.recovery.is_outstanding(number)
    }
}

#[cfg(test)]
mod tests;
