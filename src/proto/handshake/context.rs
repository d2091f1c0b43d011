//! What a handshake learns from its connection with each event, and what it asks in return.

use std::net::SocketAddr;

use super::Parameters;
use crate::config::Config;
use crate::congestion::SavedWindow;
use crate::error::{CloseReason, TlsAlert};
use crate::keys::Keys;
use crate::random::Random;
use crate::recovery::LossCounts;
use crate::time::Time;
use crate::timers::Timers;
use crate::wire::Window;

/// The inputs and outputs of one event.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub now: Time,
    pub config: &'a Config,
    pub remote: SocketAddr,
    /// The receive window to announce.
    pub window: Window,
    pub is_open: bool,
    pub is_over_tcp: bool,
    /// A TCP connection races this client's UDP packets.
    pub may_fall_back: bool,
    pub timers: &'a mut Timers,
    pub random: &'a mut Random,
    pub actions: Vec<Action>,
}

/// What the connection must do after an event.
#[derive(Debug)]
pub(crate) enum Action {
    /// Open the connection, and then call [`on_opened`](super::Handshake::on_opened).
    Establish(Established),
    /// Fail. The alert is the one with which the peer ended the TLS handshake.
    Fail(CloseReason, Option<TlsAlert>),
    /// Fail, because no SYN was answered.
    GiveUp(CloseReason),
    /// Tell the endpoint that this server has refused its client, and stays only to repeat the alert.
    ReportRefusal,
    /// Retransmit this many packets of the stream behind the TLS flight, as at a probe timeout.
    Retransmit(u8),
    /// Send a PROBE, because the server may lack only an encrypted packet.
    Probe,
    /// Send a PROBE, because the peer may have restarted.
    CheckPeer,
    /// Record that the route in use has left a TLS flight unanswered.
    Unanswered,
}

/// The result of a handshake.
#[derive(Debug)]
pub(crate) struct Established {
    pub peer: Parameters,
    /// The keys, in secure mode.
    pub keys: Option<Box<Keys>>,
    /// What earlier connections have lost on this path.
    pub cached_loss: Option<LossCounts>,
    pub saved_window: Option<SavedWindow>,
}

impl Context<'_> {
    pub(super) fn fail(&mut self, reason: CloseReason) {
        self.actions.push(Action::Fail(reason, None));
    }
}
