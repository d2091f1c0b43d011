//! Identifies what limited a flow, from its sender's `info()`, its receiver's socket drops, its
//! rate over time, and TCP's rate on the same path.

use super::evidence;
use super::protocol::{Direction, Sent};
use super::report::{Diagnosis, Limit, Test, Transport, bit_rate};

/// A flow counts as window-limited if the receive window limits the sender for more than this
/// fraction of the time. The threshold is low because BBR slows its pacing to match a small window.
const WINDOW_SHARE: f64 = 0.2;
/// The sending application is the limit if it has no data for more than this fraction of the time.
const APPLICATION_SHARE: f64 = 0.5;
/// The highest mean loss rate that the sender's own bandwidth probing should cause on a full link.
const LOSS: f64 = 0.03;
/// Every IPv6 path carries datagrams of this size. In smaller ones, header overhead is significant.
const DATAGRAM_BYTES: u16 = 1_200;
/// If TCP is faster by this factor, the flow has not filled the link.
const TCP_LEAD: f64 = 1.3;
/// If TCP is faster by this factor, and the flow is steady, the path treats UDP differently.
const THROTTLED_LEAD: f64 = 2.0;
/// Above this rate in Mbit/s, the higher CPU cost of UDP can explain TCP's lead.
const CPU_BOUND_MBPS: f64 = 200.0;

pub(super) fn udp_blocked(port: u16) -> Diagnosis {
    Diagnosis {
        direction: None,
        limit: Limit::UdpBlocked,
        text: format!(
            "UDP is blocked, or `aqueduct perf serve` is not running: port {port} answers over TCP but not over UDP. Allow UDP port {port} and its replies in each firewall on the path."
        ),
    }
}

/// Returns a diagnosis for each aqueduct test.
pub(super) fn of(tests: &[Test]) -> Vec<Diagnosis> {
    let diagnose = |test: &Test| {
        let is_peer = |it: &&Test| it.transport == Transport::Tcp && it.direction == test.direction;
        let tcp = tests.iter().find(is_peer).map(|it| it.goodput_mbps);
        let (limit, text) = diagnose(test, &test.sender?, tcp);
        let direction = Some(test.direction);
        Some(Diagnosis {
            direction,
            limit,
            text,
        })
    };
    tests.iter().filter_map(diagnose).collect()
}

fn diagnose(test: &Test, sent: &Sent, tcp_mbps: Option<f64>) -> (Limit, String) {
    if let Some(seconds) = evidence::outage(test) {
        let text = format!("limited by an outage: nothing arrived for {seconds:.1} s.");
        return (Limit::Outage, text);
    }
    let goodput = test.goodput_mbps;
    let (limit, text) = limit_of(test.direction, goodput, sent, test.socket_drops);
    // A longer measurement would find these limits too. A window may be full only at the start.
    let is_certain = match limit {
        Limit::Application => sent.limited_by_application > APPLICATION_SHARE,
        _ => matches!(limit, Limit::SocketBuffers | Limit::Mtu),
    };
    let doubt = evidence::doubt(test).filter(|_| !is_certain);
    let is_path = matches!(limit, Limit::Loss | Limit::Link);
    let faster = tcp_mbps.filter(|tcp| is_path && *tcp > goodput * TCP_LEAD);
    match (doubt, faster) {
        (Some(doubt), _) => (
            Limit::Unknown,
            format!("the limit is unknown: {doubt}. Measure with a longer --time."),
        ),
        (_, Some(tcp)) if tcp > goodput * THROTTLED_LEAD && goodput < CPU_BOUND_MBPS => {
            let (tcp, udp) = (bit_rate(tcp), bit_rate(goodput));
            let text = format!(
                "probably limited by throttling: the path carries {tcp} over TCP, but {udp} over UDP. Try another port, or --tcp-only with tunnel and send."
            );
            (Limit::UdpThrottled, text)
        }
        (_, Some(tcp)) => {
            let tcp = bit_rate(tcp);
            let text = format!(
                "the limit is unknown, but the link carries {tcp} over TCP. A CPU may be busy, or other traffic may have changed."
            );
            (Limit::Unknown, text)
        }
        (None, None) if limit == Limit::Loss && !evidence::loss_exceeds(sent, LOSS) => {
            let (lost, packets) = (sent.packets_lost, sent.packets_sent);
            let text = format!(
                "the limit is unknown: {lost} of {packets} packets were lost, which a full link can cause too. Measure with a longer --time."
            );
            (Limit::Unknown, text)
        }
        (None, None) => (limit, format!("limited by {text}")),
    }
}

/// Returns the limit that the flow's own statistics suggest.
fn limit_of(direction: Direction, goodput: f64, sent: &Sent, socket_drops: u64) -> (Limit, String) {
    let (sender, receiver) = match direction {
        Direction::Up => ("this host", "the server"),
        Direction::Down => ("the server", "this host"),
    };
    let is_window_ample = sent.window_bytes as f64 > 3.0 * sent.min_rtt_s * goodput * 1e6 / 8.0;
    let (loss, mtu) = (sent.loss(), sent.path_mtu);
    if socket_drops > sent.packets_sent / 1_000 && socket_drops >= sent.packets_lost / 2 {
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
    } else if sent.limited_by_application > APPLICATION_SHARE {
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
            format!(
                "the link, which carries about {} for this flow.",
                bit_rate(goodput)
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::perf::report::{Latency, Ping};

    /// Returns an upload of 8 s at an RTT of `rtt_ms`, with the rate of each of its 32 intervals.
    fn upload(transport: Transport, rtt_ms: f64, mbps: impl Fn(usize) -> f64) -> Test {
        let interval_mbps: [f64; 32] = std::array::from_fn(mbps);
        let goodput_mbps = interval_mbps[8..].iter().sum::<f64>() / 24.0;
        let ping = |rtt_ms| Ping { at_s: 0.0, rtt_ms };
        let pause_ms = interval_mbps.iter().filter(|it| **it == 0.0).count() as f64 * 250.0;
        let pings = vec![ping(rtt_ms), ping(rtt_ms), ping(rtt_ms + pause_ms)];
        let sent = Sent {
            packets_sent: (goodput_mbps * 500.0) as u64,
            path_mtu: 1_472,
            min_rtt_s: rtt_ms / 1e3,
            ..Sent::default()
        };
        Test {
            transport,
            direction: Direction::Up,
            tcp_algorithm: None,
            goodput_mbps,
            idle_rtt_ms: Latency::of(&pings),
            loaded_rtt_ms: Latency::of(&pings),
            loss_percent: None,
            sender: (transport == Transport::Aqueduct).then_some(sent),
            socket_drops: 0,
            silence_s: Some(pause_ms / 1e3),
            interval_s: 0.25,
            interval_mbps,
            pings,
        }
    }

    #[test]
    fn link_is_blamed_only_with_strong_evidence() {
        let limit = |rtt_ms, mbps: fn(usize) -> f64, tcp_mbps| {
            let udp = upload(Transport::Aqueduct, rtt_ms, mbps);
            let tcp = upload(Transport::Tcp, rtt_ms, |_| tcp_mbps);
            Vec::from_iter(of(&[udp, tcp]).iter().map(|it| it.limit))
        };
        assert_eq!(limit(40.0, |_| 46.0, 48.0), [Limit::Link]);
        assert_eq!(limit(40.0, |_| 1.9, 48.0), [Limit::UdpThrottled]);
        assert_eq!(limit(40.0, |_| 30.0, 48.0), [Limit::Unknown]);
        assert_eq!(limit(0.1, |_| 4e3, 2e4), [Limit::Unknown]);
        assert_eq!(limit(40.0, |at| at as f64 + 1.0, 9.0), [Limit::Unknown]);
        assert_eq!(limit(600.0, |_| 45.0, 9.0), [Limit::Unknown]);
        assert_eq!(limit(40.0, |_| 0.06, 0.06), [Limit::Unknown]);
        let outage = |at| if (12..20).contains(&at) { 0.0 } else { 46.0 };
        assert_eq!(limit(40.0, outage, 48.0), [Limit::Outage]);
        let mut starting = upload(Transport::Aqueduct, 600.0, |_| 5.0);
        let sent = starting.sender.as_mut().unwrap();
        (sent.limited_by_window, sent.window_bytes) = (0.3, 4 << 20);
        assert_eq!(of(&[starting])[0].limit, Limit::Unknown);
    }

    #[test]
    fn loss_is_blamed_only_beyond_the_sampling_error() {
        let limit = |packets_lost, packets_sent| {
            let mut udp = upload(Transport::Aqueduct, 40.0, |_| 2.0);
            let sent = udp.sender.as_mut().unwrap();
            (sent.packets_lost, sent.packets_sent) = (packets_lost, packets_sent);
            of(&[udp])[0].limit
        };
        assert_eq!(limit(29, 1_000), Limit::Link);
        assert_eq!(limit(34, 1_000), Limit::Unknown);
        assert_eq!(limit(50, 1_000), Limit::Loss);
        assert_eq!(limit(340, 10_000), Limit::Loss);
    }
}
