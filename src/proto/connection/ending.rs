//! How a connection ends: which side closed first, whether a RST is due, and why it failed.
//!
//! Invariant: a failure is stored once, together with whether the application has seen it.

use serde::{Deserialize, Serialize};

use crate::error::{CloseReason, ResetCode, TlsAlert};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ending {
    fin_order: FinOrder,
    /// The application has dropped the stream.
    is_released: bool,
    /// The application dropped the stream with unread data, or more data arrived after the drop. A
    /// RST is sent once this side's written data is acknowledged.
    resets_at_end: bool,
    /// The code of a RST to send as the last packet.
    reset_due: Option<ResetCode>,
    /// The code of the RST that has ended the connection.
    reset_code: Option<ResetCode>,
    #[serde(skip)]
    failure: Option<Box<Failure>>,
}

/// Which side closed first, as seen from this side. The side that closed first enters TIME_WAIT.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) enum FinOrder {
    /// Neither side has closed.
    #[default]
    None,
    /// Active close: this side shut down writing before the peer's stream was complete.
    OursFirst,
    /// Passive close: the peer's stream was complete before this side shut down writing.
    TheirsFirst,
}

#[derive(Debug)]
struct Failure {
    reason: CloseReason,
    /// The alert with which the peer ended the TLS handshake.
    alert: Option<TlsAlert>,
    is_reported: bool,
}

impl Ending {
    // --- FINs ---

    pub(super) fn fin_order(&self) -> FinOrder {
        self.fin_order
    }

    /// Records that the application has shut down writing. RFC 9293 enters FIN_WAIT_1 then, even if
    /// the FIN cannot be sent yet.
    pub(super) fn on_shutdown(&mut self) {
        if !self.is_failed() && self.fin_order == FinOrder::None {
            self.fin_order = FinOrder::OursFirst;
        }
    }

    /// Records that the peer's stream is complete.
    pub(super) fn on_peer_fin(&mut self) {
        if self.fin_order == FinOrder::None {
            self.fin_order = FinOrder::TheirsFirst;
        }
    }

    // --- a dropped stream ---

    pub(super) fn is_released(&self) -> bool {
        self.is_released
    }

    pub(super) fn on_released(&mut self) {
        self.is_released = true;
    }

    /// Records that a dropped stream has data that nobody will read.
    pub(super) fn on_unread_data(&mut self) {
        self.resets_at_end = true;
    }

    /// Returns whether a RST follows the written data, instead of a FIN.
    pub(super) fn resets_at_end(&self) -> bool {
        self.resets_at_end
    }

    // --- RSTs ---

    pub(super) fn queue_reset(&mut self, code: ResetCode) {
        self.reset_due = Some(code);
    }

    pub(super) fn has_reset_due(&self) -> bool {
        self.reset_due.is_some()
    }

    pub(super) fn take_reset(&mut self) -> Option<ResetCode> {
        self.reset_due.take()
    }

    /// Records the code of the peer's RST, or of the application's abort.
    pub(super) fn on_reset(&mut self, code: ResetCode) {
        self.reset_code = Some(code);
    }

    pub(super) fn reset_code(&self) -> Option<ResetCode> {
        self.reset_code
    }

    // --- the failure ---

    pub(super) fn fail(&mut self, reason: CloseReason, alert: Option<TlsAlert>) {
        self.failure = Some(Box::new(Failure {
            reason,
            alert,
            is_reported: false,
        }));
    }

    pub(super) fn is_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns why the connection has failed, whether that was reported or not.
    pub(super) fn reason(&self) -> Option<&CloseReason> {
        self.failure.as_ref().map(|it| &it.reason)
    }

    pub(super) fn peer_alert(&self) -> Option<TlsAlert> {
        self.failure.as_ref()?.alert
    }

    /// Returns the failure for the application, unless an earlier call has.
    pub(super) fn report(&mut self) -> Option<CloseReason> {
        let failure = self.failure.as_mut().filter(|it| !it.is_reported)?;
        failure.is_reported = true;
        Some(failure.reason.clone())
    }
}
