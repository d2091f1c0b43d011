//! The transport parameters that a listener announces in its SYNACKs.

use crate::config::Config;
use crate::handshake::announced_options;
use crate::stream::first_window;
use crate::wire::{Options, Window};

/// The parameters of a SYNACK. Only the window varies, with memory pressure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer {
    pub(super) window: Window,
    pub(super) max_datagram: u16,
    pub(super) options: Options<'static>,
    /// Whether a ClientHello in a SYN is answered.
    pub(super) is_fast: bool,
}

impl Offer {
    /// Creates the parameters for a listener with this configuration.
    pub(super) fn new(config: &Config, incarnation: u64) -> Self {
        Offer {
            window: Window::new(config.receive_window()),
            max_datagram: config.udp_payload_max,
            is_fast: config.is_secure() && config.fast_handshake(),
            options: announced_options(config, incarnation),
        }
    }

    pub(super) fn is_secure(&self) -> bool {
        self.options.features.unwrap_or(0) & Options::SECURE != 0
    }

    /// Returns the parameters for a new connection that has this share of the memory.
    pub(super) fn within(self, share: usize) -> Self {
        let window = Window::new(first_window(self.window.get(), share));
        Offer { window, ..self }
    }
}
