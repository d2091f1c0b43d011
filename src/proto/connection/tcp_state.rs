//! TCP's states (RFC 9293 s3.3.2). They are derived from the two directions, for diagnostics only.

use super::ending::FinOrder;
use crate::stream::{RecvHalf, SendHalf};

/// Returns the RFC 9293 state that corresponds to the two halves, after the handshake.
pub(super) fn tcp_state(send: SendHalf, recv: RecvHalf, order: FinOrder) -> TcpState {
    match (send, recv.is_complete()) {
        (SendHalf::Reset, _) => TcpState::Closed,
        _ if recv == RecvHalf::Reset => TcpState::Closed,
        (SendHalf::Open, false) => TcpState::Established,
        (SendHalf::Open, true) => TcpState::CloseWait,
        (SendHalf::FinQueued | SendHalf::FinSent, false) => TcpState::FinWait1,
        (SendHalf::FinQueued | SendHalf::FinSent, true) => match order {
            FinOrder::OursFirst => TcpState::Closing,
            FinOrder::TheirsFirst | FinOrder::None => TcpState::LastAck,
        },
        (SendHalf::FinAcked, false) => TcpState::FinWait2,
        (SendHalf::FinAcked, true) => match order {
            FinOrder::OursFirst => TcpState::TimeWait,
            FinOrder::TheirsFirst | FinOrder::None => TcpState::Closed,
        },
    }
}

/// The state of a connection, in the terms of RFC 9293 s3.3.2.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum TcpState {
    /// A SYN has been sent, and no reply has arrived.
    SynSent,
    /// The last packet of the handshake is in flight.
    SynReceived,
    /// Both directions are open.
    Established,
    /// This side has shut down writing, and its FIN is not yet acknowledged.
    FinWait1,
    /// This side has shut down writing, and the peer has acknowledged its FIN.
    FinWait2,
    /// The peer has shut down writing, and this side has not.
    CloseWait,
    /// Both sides have shut down writing, this side first. Its FIN is not yet acknowledged.
    Closing,
    /// Both sides have shut down writing, the peer first. This side's FIN is not yet acknowledged.
    LastAck,
    /// Both sides have shut down writing, this side first, and its FIN is acknowledged.
    TimeWait,
    /// The connection is closed.
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::half::tests::{RECVS, SENDS};

    #[test]
    fn send_and_receive_states_map_to_tcp_states() {
        use TcpState::*;
        let expected = [
            (
                FinOrder::OursFirst,
                [Established, Established, CloseWait, CloseWait, Closed],
            ),
            (
                FinOrder::OursFirst,
                [FinWait1, FinWait1, Closing, Closing, Closed],
            ),
            (
                FinOrder::TheirsFirst,
                [FinWait1, FinWait1, LastAck, LastAck, Closed],
            ),
            (
                FinOrder::OursFirst,
                [FinWait2, FinWait2, TimeWait, TimeWait, Closed],
            ),
            (FinOrder::TheirsFirst, [Closed; 5]),
        ];
        for ((send, (order, row)), index) in SENDS.into_iter().zip(expected).zip(0..) {
            for (recv, state) in RECVS.into_iter().zip(row) {
                assert_eq!(
                    tcp_state(send, recv, order),
                    state,
                    "{index}: {send:?} {recv:?}"
                );
            }
        }
    }
}
