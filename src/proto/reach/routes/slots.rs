//! The state of each of a client's carriers, and the orders that follow for its driver.
//!
//! ```text
//! Closed -> Opening -> Trial --answer--> InUse --another answers--> Replaced -> Closed
//! ```
//! Only a link needs `Opening`. An error or a timeout leads to `Closed`.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::reach::carrier::{Carrier, LinkAction, LinkId};
use crate::time::Time;

/// All carriers that a client can have.
pub(super) const CARRIERS: [Carrier; 4] = [
    Carrier::Socket,
    Carrier::Spare,
    Carrier::Link(LinkId::First),
    Carrier::Link(LinkId::Second),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) enum State {
    /// For [`Carrier::Socket`], which stays open, this means unused.
    #[default]
    Closed,
    Opening,
    Trial {
        /// When the next PROBE is due.
        probe_at: Option<Time>,
    },
    InUse,
    /// The carrier is still read, because the peer sends there until it has followed.
    Replaced,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Slot {
    pub(super) state: State,
    /// When the carrier entered its state, and when it closes.
    pub(super) since: Time,
    pub(super) until: Option<Time>,
    /// What the driver has yet to do with the socket.
    pub(super) order: Option<LinkAction>,
    pub(super) wants_probe: bool,
}

impl Slot {
    pub(super) fn enter(&mut self, state: State, now: Time, life: Option<Duration>) {
        (self.state, self.since, self.until) = (state, now, life.map(|it| now + it));
        self.wants_probe = false;
    }

    pub(super) fn start_trial(&mut self, now: Time, life: Option<Duration>) {
        let probe_at = Some(now);
        self.enter(State::Trial { probe_at }, now, life);
    }

    pub(super) fn close(&mut self) {
        if self.state != State::Closed {
            self.enter(State::Closed, self.since, None);
            self.order = Some(LinkAction::Close);
        }
    }

    pub(super) fn is_on_trial(&self) -> bool {
        matches!(self.state, State::Trial { .. })
    }

    pub(super) fn is_candidate(&self) -> bool {
        self.is_on_trial() || self.state == State::Opening
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        match self.state {
            State::Trial { probe_at } => probe_at.into_iter().chain(self.until).min(),
            _ => self.until,
        }
    }

    /// Makes another PROBE due `at` this time, if the carrier is on trial.
    pub(super) fn repeat_probe(&mut self, at: Time) {
        if let State::Trial { probe_at } = &mut self.state {
            *probe_at = Some(at);
        }
    }

    /// Returns true once when the time has come to send a PROBE on the carrier that is being tested.
    pub(super) fn take_due_probe(&mut self, now: Time) -> bool {
        match &mut self.state {
            State::Trial { probe_at } => probe_at.take_if(|at| *at <= now).is_some(),
            _ => false,
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Slots([Slot; CARRIERS.len()]);

fn index(carrier: Carrier) -> usize {
    let index = CARRIERS.iter().position(|it| *it == carrier);
    index.expect("`Reach::has_carrier` keeps accepted links from a client")
}

impl Index<Carrier> for Slots {
    type Output = Slot;

    fn index(&self, carrier: Carrier) -> &Slot {
        &self.0[index(carrier)]
    }
}

impl IndexMut<Carrier> for Slots {
    fn index_mut(&mut self, carrier: Carrier) -> &mut Slot {
        &mut self.0[index(carrier)]
    }
}
