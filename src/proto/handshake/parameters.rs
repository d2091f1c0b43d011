//! The parameters that a SYN or SYNACK carries.

use std::time::Duration;

use crate::limits::DEFAULT_ACK_DELAY;
use crate::wire::{ConnectionId, Opening, Options, Packet, PacketNumber, VERSION, Window};

/// The parameters of one side.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameters {
    pub cid: ConnectionId,
    pub first: PacketNumber,
    pub window: Window,
    pub max_datagram: u16,
    pub max_ack_delay: Option<Duration>,
    pub idle_timeout: Option<Duration>,
    pub dgram_max: Option<u16>,
    pub features: Option<u32>,
    pub incarnation: Option<u64>,
    /// The RTT that the handshake has measured.
    pub rtt: Option<Duration>,
}

impl Parameters {
    /// Reads the parameters of a SYN or SYNACK.
    pub(super) fn read(packet: &Packet<'_>, opening: &Opening, rtt: Option<Duration>) -> Self {
        // A first packet number is below 2^30, so it needs no expansion.
        let first = PacketNumber::new(u64::from(packet.pn.get()));
        Parameters::new(first, opening, &packet.options, rtt)
    }

    pub(super) fn new(
        first: PacketNumber,
        opening: &Opening,
        options: &Options<'_>,
        rtt: Option<Duration>,
    ) -> Self {
        Parameters {
            cid: opening.cid,
            first,
            window: opening.window,
            max_datagram: opening.max_datagram,
            max_ack_delay: options.max_ack_delay,
            idle_timeout: options.idle_timeout,
            dgram_max: options.dgram_max,
            features: options.features,
            incarnation: options.incarnation,
            rtt,
        }
    }

    /// Returns whether this side has announced a feature bit of [`Options`].
    pub(crate) fn has(&self, feature: u32) -> bool {
        self.features.unwrap_or(0) & feature != 0
    }

    /// Encodes the parameters in a canonical form, so that TLS can authenticate them.
    pub(super) fn encode(&self, token: u64) -> Vec<u8> {
        let wide = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
        let fields = [
            VERSION.into(),
            token,
            self.cid.get(),
            self.first.get(),
            self.window.get().into(),
            self.max_datagram.into(),
            wide(self.max_ack_delay.unwrap_or(DEFAULT_ACK_DELAY).as_micros()),
            wide(self.idle_timeout.unwrap_or_default().as_millis()),
            self.dgram_max.unwrap_or(0).into(),
            self.features.unwrap_or(0).into(),
            self.incarnation.unwrap_or(0),
        ];
        fields.into_iter().flat_map(u64::to_be_bytes).collect()
    }
}
