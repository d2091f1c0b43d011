//! Slow start doubles the window each RTT, so n RTTs deliver 2^n - 1 initial windows.

use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::sim::{Link, Sim};
use aqueduct_testkit::cases;

use crate::sim::congestion::harness::{BulkSender, Sink, config, ms};

/// The datagram size in bytes. The initial window holds thirteen such datagrams.
const DATAGRAM: u16 = 1_200;
const INITIAL: u64 = 13;
/// The number of datagrams that the pacer releases at once.
const QUANTUM: u64 = 8;

/// Returns the total number of packets acknowledged after each RTT, from the first DATA packet on.
fn acked_by_round(congestion: &Congestion, rtt: Duration, rounds: u32) -> Vec<u64> {
    let mut sim = Sim::new(aqueduct::sim::seed(4));
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    sim.link(client, server, Link::new().delay(rtt / 2));
    // Minimize the ACK delay, so that only the window limits the sender.
    let config = config(congestion.clone())
        .with_udp_payload_max(DATAGRAM)
        .with_max_ack_delay(ms(1));
    // The server sends, because none of its initial window is spent on handshake packets.
    sim.listen(server, config.clone(), BulkSender::default);
    let key = sim.connect(client, server, config, Sink::new());
    let accepted = |sim: &Sim| sim.peer(key).and_then(|key| sim.info(key));
    while accepted(&sim).is_none_or(|info| info.bytes_sent == 0) {
        sim.run_for(Duration::from_micros(100));
    }
    // Pacing spreads each flight, and thus its ACKs, over two thirds of an RTT. Sample after the
    // last ACK of one flight and before the first ACK of the next.
    sim.run_for(rtt - ms(1));
    (0..rounds)
        .map(|_| {
            sim.run_for(rtt);
            accepted(&sim).map_or(0, |info| info.packets_acked)
        })
        .collect()
}

#[test]
fn slow_start_doubles_window_every_rtt() {
    for congestion in [Congestion::NewReno, Congestion::Cubic] {
        for rtt in cases([ms(50), ms(100), ms(200)]) {
            let acked = acked_by_round(&congestion, rtt, 10);
            println!("{congestion:?}, {rtt:?}: {acked:?} packets");
            for (n, &acked) in (1..).zip(&acked) {
                let expected = INITIAL * ((1 << n) - 1);
                assert!(
                    acked.abs_diff(expected) <= QUANTUM,
                    "{acked} after {n}, expected {expected}"
                );
            }
        }
    }
}
