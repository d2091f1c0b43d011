//! Identifies what limited a flow, from its sender's `info()` and its receiver's socket drops.

use serde::Serialize;

use super::protocol::{Direction, Sent};

/// A flow counts as window-limited if the receive window limits the sender for more than this
/// fraction of the time. The threshold is low because BBR slows its pacing to match a small window.
const WINDOW_SHARE: f64 = 0.2;
/// The highest loss rate that is expected from the sender's own bandwidth probing on a full link.
const LOSS: f64 = 0.03;
/// Every IPv6 path carries datagrams of this size. In smaller ones, header overhead is significant.
const DATAGRAM_BYTES: u16 = 1_200;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Limit {
    Application,
    ReceiveWindow,
    SocketBuffers,
    Loss,
    Mtu,
    Link,
    UdpBlocked,
}

#[derive(Debug, Serialize)]
pub(super) struct Diagnosis {
    pub(super) direction: Option<Direction>,
    pub(super) limit: Limit,
    pub(super) text: String,
}

pub(super) fn udp_blocked(port: u16) -> Diagnosis {
    Diagnosis {
        direction: None,
        limit: Limit::UdpBlocked,
        text: format!(
            "UDP is blocked, or `aqueduct perf serve` is not running: port {port} answers over TCP but not over UDP. Allow UDP port {port} and its replies in each firewall on the path."
        ),
    }
}

pub(super) fn diagnose(
    direction: Direction,
    goodput: f64,
    sent: &Sent,
    socket_drops: u64,
) -> Diagnosis {
    let (sender, receiver) = match direction {
        Direction::Up => ("this host", "the server"),
        Direction::Down => ("the server", "this host"),
    };
    let is_window_ample = sent.window_bytes as f64 > 3.0 * sent.min_rtt_s * goodput * 1e6 / 8.0;
    let (loss, mtu) = (sent.loss(), sent.path_mtu);
    let (limit, text) = if socket_drops > sent.packets_sent / 1_000
        && socket_drops >= sent.packets_lost / 2
    {
        let text = format!(
            "socket buffers: {receiver} dropped {socket_drops} packets that had arrived. There, run `sysctl -w net.core.rmem_max=8388608`, and use no smaller --socket-buffer."
        );
        (Limit::SocketBuffers, text)
    } else if sent.limited_by_window > WINDOW_SHARE && is_window_ample {
        (
            Limit::Application,
            format!(
                "the application: {receiver} reads more slowly than data arrives. Its CPU may be busy."
            ),
        )
    } else if sent.limited_by_window > WINDOW_SHARE {
        let share = sent.limited_by_window * 100.0;
        (
            Limit::ReceiveWindow,
            format!(
                "the receive window of {receiver}, for {share:.0}% of the time. It must exceed rate times RTT: raise its --window, or Config::with_receive_window_max in a program."
            ),
        )
    } else if sent.limited_by_application > 0.5 {
        let share = sent.limited_by_application * 100.0;
        (
            Limit::Application,
            format!(
                "the application: {sender} had nothing to send for {share:.0}% of the time, because of --rate or a busy CPU."
            ),
        )
    } else if mtu < DATAGRAM_BYTES {
        (
            Limit::Mtu,
            format!(
                "the MTU: the path carries only UDP payloads of {mtu} bytes. Check the MTU of its interfaces, tunnels and VPNs."
            ),
        )
    } else if loss >= LOSS {
        let share = loss * 100.0;
        (
            Limit::Loss,
            format!(
                "loss: {share:.1}% of the packets are lost to a noisy link, a policer or a small buffer. Retransmissions make up for it, so the link may be nearly full too."
            ),
        )
    } else {
        (
            Limit::Link,
            format!("the link, which carries about {goodput:.1} Mbit/s for this flow."),
        )
    };
    let text = format!("limited by {text}");
    Diagnosis {
        direction: Some(direction),
        limit,
        text,
    }
}
