//! What can be asked of a connection. Nothing changes by it.

pub(super) mod info;
pub(super) mod limits;

use std::net::SocketAddr;

use super::handshake::Handshake;
use super::lifecycle::TcpState;
use super::lifecycle::{self, SendHalf};
use super::stats::info::Info;
use super::stats::info::Load;
use super::{Connection, Phase};
use crate::config::Config;
use crate::error::ResetCode;
use crate::time::Time;
use crate::wire::ConnectionId;

impl Connection {
    /// Whether the handshake is done and the connection has not failed since.
    pub fn is_open(&self) -> bool {
        self.phase != Phase::Opening && !self.failed
    }

    /// Whether the peer is known to have completed the handshake, and the connection is not over.
    pub fn is_confirmed(&self) -> bool {
        self.phase == Phase::Open && matches!(self.handshake, Handshake::Done)
    }

    /// Whether the connection ended by a reset or an error, reported or not.
    pub fn is_failed(&self) -> bool {
        self.failed
    }

    /// Whether everything written, and the FIN if one is due, is acknowledged. After
    /// [`Connection::release`], the queued datagrams must have been sent as well.
    pub fn is_all_acked(&self) -> bool {
        let fin_settled = matches!(self.send_half, SendHalf::Open | SendHalf::FinAcked);
        let has_datagrams = self.released && self.datagrams.is_waiting();
        self.send.snd_una() == self.send.end() && fin_settled && !has_datagrams
    }

    /// Whether the peer's application has read everything written, as far as its ACK blocks say.
    pub fn is_all_read_by_peer(&self) -> bool {
        self.read_by_peer >= self.send.end()
    }

    /// Whether nothing more is sent or heard: no question about the peer gets another answer.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// How it behaves.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The peer's address as `connect` or `accept` knew it.
    pub fn remote(&self) -> SocketAddr {
        self.remote
    }

    /// The address that packets go to now: another one once the peer has moved.
    pub fn current_remote(&self) -> SocketAddr {
        self.path.current().remote
    }

    /// This side's connection id.
    pub fn local_cid(&self) -> ConnectionId {
        self.local_cid
    }

    /// The peer's connection id, once known.
    pub fn peer_cid(&self) -> Option<ConnectionId> {
        self.peer.map(|peer| peer.cid)
    }

    /// The state in the words of RFC 9293 s3.3.2.
    pub fn state(&self) -> TcpState {
        match (self.phase, &self.handshake) {
            (Phase::Opening, _) => TcpState::SynSent,
            (Phase::Over, _) if self.failed => TcpState::Closed,
            (Phase::Open, Handshake::Proving { .. }) if self.send_half == SendHalf::Open => {
                TcpState::SynReceived
            }
            _ => lifecycle::tcp_state(self.send_half, self.recv_half, self.fin_order),
        }
    }

    /// Bytes of memory held for the stream and for datagrams, both directions; bounded by the buffers and queues.
    pub fn memory(&self) -> usize {
        self.send.memory() + self.assembler.memory() + self.datagrams.memory() + self.fec.memory()
    }

    /// What is under way: of [`Connection::info`] the part that can be asked at every packet.
    #[doc(hidden)]
    pub fn load(&self) -> Load {
        Load {
            bytes_in_flight: self.recovery.bytes_in_flight(),
            packets_sent: self.recovery.packets_sent(),
            path_mtu: self.mtu.size(),
        }
    }

    /// Numbers for people.
    pub fn info(&self, now: Time) -> Info {
        let (recovery, spent) = (self.recovery.snapshot(), self.limits.spent(now));
        Info {
            state: self.state(),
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
            bytes_written: self.send.end().get(),
            bytes_sent: self.send.snd_nxt().get() - self.undelivered.unsent,
            bytes_acked: self.send.snd_una().get() - self.undelivered.unacked,
            bytes_retransmitted: self.counters.bytes_retransmitted,
            bytes_received: self.assembler.rcv_nxt().get(),
            bytes_unread: crate::wire::len_u64(self.assembler.unread()),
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
            packets_retransmitted: self.counters.packets_retransmitted,
            repair_bytes_sent: self.fec.bytes_sent,
            losses_recovered: self.fec.recovered,
            packets_duplicate: self.counters.packets_duplicate,
            packets_rejected: self.counters.packets_rejected,
            datagrams_sent: self.datagrams.counts.sent,
            datagrams_lost: self.datagrams.counts.lost,
            datagrams_unsent: self.datagrams.counts.unsent,
            datagrams_received: self.datagrams.counts.received,
            datagrams_unread: self.datagrams.counts.unread,
            pto_count: recovery.pto_count,
            unread_at_peer: self.unread_at_peer,
            window: self.send_credit.limit().since(self.send.snd_una()),
            since_heard: now - self.idle.heard_at,
            oldest_unacked: self.recovery.oldest_in_flight().map(|sent| now - sent),
            peer_incarnation: self.peer.and_then(|peer| peer.incarnation),
            reset_code: self.reset_code.map(ResetCode::get),
            socket_drops: 0,
        }
    }
}
