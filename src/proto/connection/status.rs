//! Read-only accessors and statistics of a connection.

use std::net::SocketAddr;

use super::info::{Info, Load};
use super::tcp_state::{self, TcpState};
use super::{Connection, Phase};
use crate::config::Config;
use crate::error::ResetCode;
use crate::handshake::Handshake;
use crate::recovery::RecoverySnapshot;
use crate::stream::SendHalf;
use crate::time::Time;
use crate::wire::ConnectionId;

impl Connection {
    /// Returns whether the handshake has completed and the connection has not failed since.
    pub fn is_open(&self) -> bool {
        self.phase != Phase::Opening && !self.ending.is_failed()
    }

    /// Returns whether the peer is known to have completed the handshake, and the connection is not
    /// closed.
    pub fn is_confirmed(&self) -> bool {
        self.phase == Phase::Open && !self.handshake_is(Handshake::is_confirming)
    }

    /// Returns whether the connection ended with a reset or an error, even if that was already
    /// reported.
    pub fn is_failed(&self) -> bool {
        self.ending.is_failed()
    }

    /// Returns whether all written data, and the FIN if one is due, is acknowledged. After
    /// [`Connection::release`], the queued datagrams must have been sent as well.
    pub fn is_all_acked(&self) -> bool {
        self.buffers.sender.is_all_acked()
            && !(self.ending.is_released() && self.buffers.datagrams.is_waiting())
    }

    /// Returns whether the peer has reported that its application has read all written data.
    pub fn is_all_read_by_peer(&self) -> bool {
        self.buffers.sender.is_all_read_by_peer()
    }

    /// Returns whether the connection is closed, so that it processes no more packets from the
    /// peer.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Closed
    }

    /// Returns the connection's configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the peer's address at the time of `connect` or `accept`.
    pub fn remote(&self) -> SocketAddr {
        self.ids.remote()
    }

    /// Returns the address that packets are sent to now, which changes if the peer moves.
    pub fn current_remote(&self) -> SocketAddr {
        self.reach.routing.route().remote
    }

    /// Returns this side's connection ID.
    pub fn local_cid(&self) -> ConnectionId {
        self.ids.local_cid()
    }

    /// Returns the peer's connection ID, once it is known.
    pub fn peer_cid(&self) -> Option<ConnectionId> {
        self.ids.peer_cid()
    }

    /// Returns the equivalent TCP state (RFC 9293 s3.3.2).
    pub fn state(&self) -> TcpState {
        match self.phase {
            Phase::Opening => TcpState::SynSent,
            Phase::Closed if self.ending.is_failed() => TcpState::Closed,
            Phase::Open if !self.is_confirmed() && self.buffers.sender.half() == SendHalf::Open => {
                TcpState::SynReceived
            }
            _ => tcp_state::tcp_state(
                self.buffers.sender.half(),
                self.buffers.receiver.half(),
                self.ending.fin_order(),
            ),
        }
    }

    /// Returns the bytes of memory held by the stream buffers, the datagram queues and forward
    /// error correction.
    #[inline]
    pub fn memory(&self) -> usize {
        self.buffers.memory()
    }

    /// Returns the part of [`Connection::info`] that is cheap enough to query for every packet.
    pub fn load(&self) -> Load {
        Load {
            bytes_in_flight: self.recovery.bytes_in_flight(),
            cwnd: self.recovery.cwnd(),
            packets_sent: self.recovery.packets_sent(),
            path_mtu: self.mtu.size(),
        }
    }

    /// Returns what the peer has set with `Config::with_role`.
    #[doc(hidden)]
    pub fn peer_role(&self) -> Option<u8> {
        self.ids.peer_role()
    }

    /// Returns whether a probe timeout has packets to send.
    #[doc(hidden)]
    pub fn has_timeout_probe(&self) -> bool {
        self.probes_due > 0
    }

    /// Returns the statistics of loss recovery, without those of a controller that is not in use.
    pub(super) fn recovery_snapshot(&self) -> RecoverySnapshot {
        let mut snapshot = self.recovery.snapshot();
        if self.reach.routing.is_over_tcp() {
            (snapshot.algorithm, snapshot.state) = ("kernel", "");
            (snapshot.ssthresh, snapshot.pacing_rate) = (u64::MAX, 0);
            snapshot.cwnd = self.send_conditions().cwnd;
        }
        snapshot
    }

    /// Returns the connection's statistics, like `TCP_INFO`.
    pub fn info(&self, now: Time) -> Info {
        let (recovery, spent) = (self.recovery_snapshot(), self.stats.spent(now));
        let unanswered = (self.has_data_outstanding() && self.is_in_flight())
            .then(|| now - self.reach.progress().waiting_since);
        let probing = self.reach.silent_since().map(|since| now - since);
        Info {
            state: self.state(),
            transport: self.transport(),
            srtt: recovery.srtt,
            min_rtt: recovery.min_rtt,
            latest_rtt: recovery.latest_rtt,
            rttvar: recovery.rttvar,
            cwnd: recovery.cwnd,
            ssthresh: recovery.ssthresh,
            bytes_in_flight: recovery.bytes_in_flight,
            pacing_rate: recovery.pacing_rate,
            congestion: recovery.algorithm,
            congestion_state: recovery.state,
            delivery_rate: recovery.delivery_rate,
            time_sending: spent.total,
            limited_by_application: spent.application,
            limited_by_window: spent.window,
            limited_by_cwnd: spent.cwnd,
            limited_by_pacing: spent.pacing,
            path_mtu: self.mtu.size(),
            black_holes: self.mtu.black_holes(),
            bytes_written: self.buffers.sender.end().get(),
            bytes_sent: self.buffers.sender.bytes_sent(),
            bytes_acked: self.buffers.sender.bytes_acked(),
            bytes_retransmitted: self.stats.counters().bytes_retransmitted,
            bytes_received: self.buffers.receiver.rcv_nxt().get(),
            bytes_unread: crate::wire::len_u64(self.buffers.receiver.unread()),
            udp: self.stats.udp(),
            packets_sent: recovery.packets_sent,
            packets_received: self.acks.packets(),
            packets_acked: recovery.packets_acked,
            packets_lost: recovery.packets_lost,
            packets_spurious: recovery.packets_spurious,
            ecn: recovery.ecn,
            packets_marked: recovery.packets_marked,
            packets_in_flight: recovery.packets_in_flight,
            bytes_lost: recovery.bytes_lost,
            bytes_spurious: recovery.bytes_spurious,
            packets_retransmitted: self.stats.counters().packets_retransmitted,
            repair_bytes_sent: self.buffers.fec.bytes_sent(),
            losses_recovered: self.buffers.fec.recovered(),
            packets_duplicate: self.stats.counters().packets_duplicate,
            packets_rejected: self.stats.counters().packets_rejected,
            datagrams_sent: self.buffers.datagrams.counts().sent,
            datagrams_lost: self.buffers.datagrams.counts().lost,
            datagrams_unsent: self.buffers.datagrams.counts().unsent,
            datagrams_expired: self.buffers.datagrams.counts().expired,
            datagrams_received: self.buffers.datagrams.counts().received,
            datagrams_unread: self.buffers.datagrams.counts().unread,
            pto_count: recovery.pto_count,
            unread_at_peer: self.buffers.sender.unread_at_peer(),
            window: self
                .buffers
                .sender
                .limit()
                .since(self.buffers.sender.snd_una()),
            since_heard: now - self.reach.progress().heard_at,
            oldest_unacked: self.recovery.oldest_in_flight().map(|sent| now - sent),
            unanswered,
            silence: unanswered.max(probing).unwrap_or_default(),
            failovers: self.stats.counters().failovers,
            peer_incarnation: self.ids.peer_incarnation(),
            reset_code: self.ending.reset_code().map(ResetCode::get),
            socket_drops: 0,
        }
    }
}
