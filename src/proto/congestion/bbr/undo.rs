//! Saves BBR's state before a loss, and restores it if the loss was spurious (section 5.5.11).

use serde::{Deserialize, Serialize};

use super::{Bbr, State};

/// A bandwidth-probing state that loss has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Interrupted {
    Startup,
    ProbeBwUp,
}

/// The state before the losses of a recovery period.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Undo {
    /// The bandwidth-probing state that the losses of this recovery period ended, if any.
    interrupted: Option<Interrupted>,
    cwnd: u64,
    bw_shortterm: u64,
    inflight_shortterm: u64,
    inflight_longterm: u64,
}

impl Bbr {
    /// Saves the state before the first loss that an ACK or timeout reveals (`SaveStateUponLoss`).
    /// It is kept for undo only if that loss starts a recovery period.
    pub(super) fn save_state_upon_loss(&mut self) {
        self.before_event.get_or_insert(Undo {
            interrupted: None,
            cwnd: self.cwnd,
            bw_shortterm: self.short_term.bw_shortterm,
            inflight_shortterm: self.short_term.inflight_shortterm,
            inflight_longterm: self.long_term.inflight_longterm,
        });
    }

    /// Keeps the saved state for undo, because the current losses start a recovery period.
    pub(super) fn begin_recovery_period(&mut self) {
        self.save_state_upon_loss();
        self.undo = self.before_event.unwrap_or_default();
    }

    /// Records that loss has ended Startup or Up, so that undo can resume it.
    pub(super) fn interrupt(&mut self, probing: Interrupted) {
        self.undo.interrupted = Some(probing);
        if let Some(undo) = &mut self.before_event {
            undo.interrupted = Some(probing);
        }
    }

    /// Restores the saved bounds and resumes the interrupted probing
    /// (`HandleSpuriousLossDetection`).
    pub(super) fn handle_spurious_loss_detection(&mut self) {
        self.losses.reset();
        self.full_pipe.reset(0);
        let (short, long, undo) = (&mut self.short_term, &mut self.long_term, &mut self.undo);
        self.cwnd = self.cwnd.max(undo.cwnd);
        short.bw_shortterm = short.bw_shortterm.max(undo.bw_shortterm);
        short.inflight_shortterm = short.inflight_shortterm.max(undo.inflight_shortterm);
        long.inflight_longterm = long.inflight_longterm.max(undo.inflight_longterm);
        match undo.interrupted.take() {
            Some(Interrupted::Startup) if self.state != State::Startup => {
                self.full_pipe.full_bw_reached = false;
                if self.state != State::ProbeRtt {
                    self.enter_startup();
                }
            }
            Some(Interrupted::ProbeBwUp) if self.state.is_probe_bw_but_up() => {
                self.start_probe_bw_refill(self.delivered);
            }
            _ => {}
        }
    }

    /// Saves the window before ProbeRTT or persistent congestion reduces it (`SaveCwnd`).
    pub(super) fn save_cwnd(&mut self) {
        let is_small = self.timed_out || self.state == State::ProbeRtt;
        let before = if is_small { self.prior_cwnd } else { 0 };
        self.prior_cwnd = self.cwnd.max(before);
    }

    /// Raises the window to at least the saved one (`RestoreCwnd`).
    pub(super) fn restore_cwnd(&mut self) {
        self.cwnd = self.cwnd.max(self.prior_cwnd);
    }
}
