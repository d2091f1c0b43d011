//! What this side announces in its SYN or SYNACK.

use super::{Context, Parameters};
use crate::config::{Config, DEFAULT_IDLE_PROBE, TcpMode};
use crate::limits::{DEFAULT_ACK_DELAY, SYN_BYTES};
use crate::wire::{Batch, ConnectionId, Kind, Opening, Options, PacketBuilder, PacketNumber};

/// The numbers that this side has chosen for a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Local {
    pub cid: ConnectionId,
    pub first: PacketNumber,
    /// The token that both peers share in a simultaneous open, or else 0.
    pub token: u64,
    /// The random number that this endpoint chose at startup.
    pub incarnation: u64,
}

impl Local {
    /// Returns the fixed fields of this side's SYN or SYNACK.
    pub(super) fn opening(&self, clock: u32, cx: &Context<'_>) -> Opening {
        Opening {
            cid: self.cid,
            max_datagram: cx.config.udp_payload_max(),
            window: cx.window,
            clock,
            service: self.token,
        }
    }

    /// Returns the options of this side's SYN or SYNACK.
    pub(super) fn options(&self, cx: &Context<'_>) -> Options<'static> {
        let mut options = announced_options(cx.config, self.incarnation);
        options.max_ack_delay.take_if(|it| *it == DEFAULT_ACK_DELAY);
        options
    }

    pub(super) fn parameters(&self, cx: &Context<'_>) -> Parameters {
        Parameters::new(self.first, &self.opening(0, cx), &self.options(cx), None)
    }

    /// Adds a SYNACK to the batch. `clock` is the timestamp of the peer's SYN.
    pub(super) fn build_syn_ack(
        &self,
        (peer, clock): (ConnectionId, u32),
        cookie: Option<&[u8]>,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<()> {
        let room = batch.room(SYN_BYTES)?;
        let mut packet = PacketBuilder::new(room, Kind::SynAck, Some(peer), self.first);
        packet.opening(&self.opening(clock, cx));
        packet.options(&Options {
            cookie,
            ..self.options(cx)
        });
        let len = packet.finish();
        batch.push(len);
        Some(())
    }
}

/// Returns the options that an endpoint with this configuration announces.
pub(crate) fn announced_options(config: &Config, incarnation: u64) -> Options<'static> {
    let has_tcp = config.tcp() != TcpMode::Off;
    let long_probe = config.idle_probe().filter(|it| *it > DEFAULT_IDLE_PROBE);
    let mimics_role = !config.has_role && (1..256).contains(&config.datagram_max());
    let features = Options::features(config.is_secure(), config.fec(), has_tcp)
        | if config.pool() { Options::POOL } else { 0 }
        | if mimics_role { Options::NO_ROLE } else { 0 }
        | long_probe.map_or(0, Options::idle_probe_bits);
    Options {
        max_ack_delay: Some(config.max_ack_delay()),
        idle_timeout: config.idle_timeout(),
        dgram_max: Some(config.datagram_max()).filter(|max| *max > 0),
        features: Some(features),
        incarnation: Some(incarnation),
        ..Options::default()
    }
}
