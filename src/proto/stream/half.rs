//! The state machines of the two directions of a connection.
//!
//! ```text
//! send half:     Open -> FinQueued -> FinSent -> FinAcked            any -> Reset
//! receive half:  Open -> FinKnown  -> AllReceived -> AllRead         any -> Reset
//! ```
//!
//! The halves are independent, so no combination of states can lose a FIN (RFC 9293 s3.6).

use serde::{Deserialize, Serialize};

use crate::error::PeerFault;
use crate::wire::Offset;

/// The state of the sending direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SendHalf {
    /// The application may write.
    Open,
    /// Writing is shut down, and the FIN is queued after the data.
    FinQueued,
    /// The FIN was sent, perhaps more than once.
    FinSent,
    /// The peer has acknowledged all data and the FIN.
    FinAcked,
    /// Aborted, by either side.
    Reset,
}

impl SendHalf {
    /// Shuts down writing. Returns false if writing was already shut down or reset.
    pub(super) fn shut(&mut self) -> bool {
        let opens = *self == SendHalf::Open;
        if opens {
            *self = SendHalf::FinQueued;
        }
        opens
    }

    /// Records that a packet with the FIN was sent.
    pub(super) fn on_fin_sent(&mut self) {
        if *self == SendHalf::FinQueued {
            *self = SendHalf::FinSent;
        }
    }

    /// Queues the FIN again, because its packet was declared lost.
    pub(super) fn on_fin_lost(&mut self) {
        if *self == SendHalf::FinSent {
            *self = SendHalf::FinQueued;
        }
    }

    /// Records the ACK of the FIN. This can happen in `FinQueued`, if the FIN's loss was spurious.
    pub(super) fn on_fin_acked(&mut self) {
        if matches!(self, SendHalf::FinQueued | SendHalf::FinSent) {
            *self = SendHalf::FinAcked;
        }
    }

    /// Returns whether writing was shut down or the connection was reset.
    pub(crate) fn is_shut(self) -> bool {
        self != SendHalf::Open
    }
}

/// The state of the receiving direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RecvHalf {
    /// The peer may send.
    Open,
    /// The FIN has arrived with this final size, but earlier data is missing.
    FinKnown(Offset),
    /// All data and the FIN have arrived.
    AllReceived(Offset),
    /// The application has read the end of the stream.
    AllRead(Offset),
    /// Aborted, by either side.
    Reset,
}

impl RecvHalf {
    /// Returns the final size of the stream, if it is known.
    pub(crate) fn final_size(self) -> Option<Offset> {
        match self {
            RecvHalf::FinKnown(size) | RecvHalf::AllReceived(size) | RecvHalf::AllRead(size) => {
                Some(size)
            }
            RecvHalf::Open | RecvHalf::Reset => None,
        }
    }

    /// Checks a segment that ends at `end` against the final size. `highest` is the end of the
    /// highest data received so far.
    ///
    /// # Errors
    /// If the segment contradicts the final size, or has a FIN below `highest` (RFC 9000 s4.5).
    pub(crate) fn check(self, end: Offset, fin: bool, highest: Offset) -> Result<(), PeerFault> {
        let consistent = match self.final_size() {
            Some(size) => end <= size && (!fin || end == size),
            None => !fin || highest <= end,
        };
        if consistent {
            Ok(())
        } else {
            Err(PeerFault::FinalSize)
        }
    }

    /// Records a FIN at offset `size`. Returns true if it is the first.
    pub(super) fn on_fin(&mut self, size: Offset) -> bool {
        let is_first_fin = *self == RecvHalf::Open;
        if is_first_fin {
            *self = RecvHalf::FinKnown(size);
        }
        is_first_fin
    }

    /// Records that all data below `rcv_nxt` has arrived. Returns true if that completes the
    /// stream.
    pub(super) fn on_received(&mut self, rcv_nxt: Offset) -> bool {
        match *self {
            RecvHalf::FinKnown(size) if rcv_nxt == size => {
                *self = RecvHalf::AllReceived(size);
                true
            }
            _ => false,
        }
    }

    /// Records that a read has returned the end of the stream.
    pub(super) fn on_end_read(&mut self) {
        if let RecvHalf::AllReceived(size) = *self {
            *self = RecvHalf::AllRead(size);
        }
    }

    /// Returns whether all data and the FIN have arrived.
    pub(crate) fn is_complete(self) -> bool {
        matches!(self, RecvHalf::AllReceived(_) | RecvHalf::AllRead(_))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const SIZE: Offset = Offset::new(10);
    pub(crate) const SENDS: [SendHalf; 5] = [
        SendHalf::Open,
        SendHalf::FinQueued,
        SendHalf::FinSent,
        SendHalf::FinAcked,
        SendHalf::Reset,
    ];
    pub(crate) const RECVS: [RecvHalf; 5] = [
        RecvHalf::Open,
        RecvHalf::FinKnown(SIZE),
        RecvHalf::AllReceived(SIZE),
        RecvHalf::AllRead(SIZE),
        RecvHalf::Reset,
    ];

    /// Checks every pair of state and event of the send half against a table.
    #[test]
    fn send_half_transitions_match_table() {
        use SendHalf::*;
        type Step = fn(&mut SendHalf);
        let steps: [(&str, Step, [SendHalf; 5]); 4] = [
            (
                "shut",
                |s| {
                    s.shut();
                },
                [FinQueued, FinQueued, FinSent, FinAcked, Reset],
            ),
            (
                "fin sent",
                SendHalf::on_fin_sent,
                [Open, FinSent, FinSent, FinAcked, Reset],
            ),
            (
                "fin lost",
                SendHalf::on_fin_lost,
                [Open, FinQueued, FinQueued, FinAcked, Reset],
            ),
            (
                "fin acked",
                SendHalf::on_fin_acked,
                [Open, FinAcked, FinAcked, FinAcked, Reset],
            ),
        ];
        for (name, step, expected) in steps {
            for (before, after) in SENDS.into_iter().zip(expected) {
                let mut half = before;
                step(&mut half);
                assert_eq!(half, after, "{before:?} on {name}");
            }
        }
    }

    #[test]
    fn receive_half_transitions_match_table() {
        use RecvHalf::*;
        type Step = fn(&mut RecvHalf);
        let steps: [(&str, Step, [RecvHalf; 5]); 4] = [
            (
                "fin",
                |r| {
                    r.on_fin(SIZE);
                },
                [
                    FinKnown(SIZE),
                    FinKnown(SIZE),
                    AllReceived(SIZE),
                    AllRead(SIZE),
                    Reset,
                ],
            ),
            (
                "all received",
                |r| {
                    r.on_received(SIZE);
                },
                [
                    Open,
                    AllReceived(SIZE),
                    AllReceived(SIZE),
                    AllRead(SIZE),
                    Reset,
                ],
            ),
            (
                "part received",
                |r| {
                    r.on_received(Offset::new(9));
                },
                [
                    Open,
                    FinKnown(SIZE),
                    AllReceived(SIZE),
                    AllRead(SIZE),
                    Reset,
                ],
            ),
            (
                "end read",
                RecvHalf::on_end_read,
                [Open, FinKnown(SIZE), AllRead(SIZE), AllRead(SIZE), Reset],
            ),
        ];
        for (name, step, expected) in steps {
            for (before, after) in RECVS.into_iter().zip(expected) {
                let mut half = before;
                step(&mut half);
                assert_eq!(half, after, "{before:?} on {name}");
            }
        }
    }

    #[test]
    fn segments_that_contradict_final_size_are_rejected() {
        let (below, above) = (Offset::new(9), Offset::new(11));
        for known in &RECVS[1..4] {
            assert!(known.check(SIZE, true, SIZE).is_ok());
            assert!(known.check(below, false, SIZE).is_ok());
            assert!(
                known.check(below, true, SIZE).is_err(),
                "a second, smaller final size"
            );
            assert!(
                known.check(above, false, SIZE).is_err(),
                "data beyond the final size"
            );
        }
        assert!(
            RecvHalf::Open.check(below, true, SIZE).is_err(),
            "below what was received"
        );
        assert!(RecvHalf::Open.check(SIZE, true, SIZE).is_ok());
    }
}
