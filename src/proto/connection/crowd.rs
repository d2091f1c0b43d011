//! A connection among many to the same peer, which take turns. Its driver knows them, and says whose turn it is.
//!
//! What a writer hands over beyond the next turn only waits, in memory that is cold when it is sent: with a thousand streams a
//! gigabyte. So in a crowd the send buffer holds one turn, unless its size was fixed. But a peer that does not read is no
//! matter of turns: a program that writes all before it reads has the whole buffer, crowd or not.

#![expect(deprecated, reason = "this module implements the deprecated API")]

use serde::{Deserialize, Serialize};

use super::Connection;

/// A driver's decision on whether a connection may send new data.
#[deprecated(note = "the receiver now shares its socket buffer among senders")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Crowd {
    /// There is room for all.
    None,
    /// They wait, but this one has a short message at most, which passes them.
    Pass,
    /// They wait, and it is this one's turn.
    Turn,
    /// The same for one more batch, whose end asks to be acknowledged at once, and tells the peer not to expect more.
    Last,
    /// It waits. Only what was never sent does: repairs, acknowledgements and the end do not.
    Wait,
}

/// What a [`Crowd`] means for new data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Turn {
    Any,
    Last,
    Wait,
}

impl Crowd {
    fn takes_turns(self) -> bool {
        matches!(self, Crowd::Turn | Crowd::Last | Crowd::Wait)
    }
}

impl Connection {
    /// Tells whether there is room for new data beside other connections to the same peer.
    #[deprecated(note = "the receiver now shares its socket buffer among senders")]
    pub fn set_crowd(&mut self, crowd: Crowd) {
        self.turn = match crowd {
            Crowd::None | Crowd::Pass | Crowd::Turn => Turn::Any,
            Crowd::Last => Turn::Last,
            Crowd::Wait => Turn::Wait,
        };
        // Between two turns it may have nothing left; who never had to wait is left alone.
        let is_among_them = crowd.takes_turns() || (crowd == Crowd::Pass && self.is_crowded);
        let is_tuned = self.config.send_buffer() < self.config.send_buffer_max();
        let is_crowded = is_among_them && is_tuned && self.window_probes == 0;
        if std::mem::replace(&mut self.is_crowded, is_crowded) != is_crowded {
            self.recovery.set_near(self.latest, false);
            self.tune_send();
            self.pending.writable |= !is_crowded && self.writer_waits;
        }
    }

    /// Another connection has found the peer to be near ([`Connection::is_near`]). What this one measures beyond that is the
    /// wait for a processor: no reason to pace, or to keep datagrams small (RFC 9040 s7). It holds only in a crowd, whose turns
    /// bound what is under way.
    #[deprecated(note = "the receiver now shares its socket buffer among senders")]
    pub fn set_near(&mut self) {
        self.recovery.set_near(self.latest, self.is_crowded);
    }

    /// Whether its writer waits for others' turns rather than for the peer: then a little room is no reason to wake him.
    #[deprecated(note = "the receiver now shares its socket buffer among senders")]
    pub fn is_crowded(&self) -> bool {
        self.is_crowded
    }
}
