//! Tests how path MTU discovery and local address changes affect a connection and its data.
use super::*;
use crate::stream::Next;
use crate::wire::AckFields;

/// Returns the length of the client's longest datagram, from index `from` of `pair.sent` on.
fn longest_since(pair: &Pair, from: usize) -> usize {
    let sent = pair.sent[from..].iter().filter(|(_, up, _)| *up);
    sent.map(|(_, _, bytes)| bytes.len()).max().unwrap_or(0)
}

/// Returns a configuration whose transfers take enough round trips for the MTU to change in them.
fn gradual() -> Config {
    Config::default().with_congestion(crate::congestion::Congestion::NewReno)
}

/// Reads at the server until at least `len` bytes have arrived, and returns them.
fn receive(pair: &mut Pair, len: usize) -> Vec<u8> {
    let mut received = Vec::new();
    let limit = pair.now + Duration::from_secs(60);
    while received.len() < len {
        assert!(pair.now < limit, "stalled at {} of {len}", received.len());
        pair.transmit();
        let next = pair
            .next()
            .expect("a pending arrival or timeout")
            .max(pair.now);
        pair.step(next);
        received.extend(read_all(pair.server()));
    }
    received
}

#[test]
fn short_exchanges_send_no_mtu_probe() {
    let mut pair = Pair::open(Config::default());
    let from = pair.sent.len();
    for _ in 0..100 {
        pair.client.write(&[7; 4_000]).expect("buffer space");
        pair.run_for(Duration::from_millis(50));
        assert_eq!(read_all(pair.server()).len(), 4_000);
    }
    // The receiver may probe for an RTT sample, but the sender must send no MTU probe.
    let is_probe = |(up, kind): &(bool, &str)| *up && *kind == "PROBE";
    assert!(!pair.kinds_since(from).iter().any(is_probe));
    assert_eq!(longest_since(&pair, from), 1_200);
}

/// Under memory pressure, the peer's window may never have space for a 64 KiB datagram.
#[test]
fn window_smaller_than_mtu_does_not_block_sending() {
    let mut pair = Pair::open(Config::default().with_receive_window(64 << 10));
    pair.client.mtu.on_probe_acked(65_487);
    pair.client.recovery.set_mtu(65_487);
    pair.client.write(&[1; 200_000]).expect("buffer space");
    pair.transmit();
    let sent = pair.client.sent();
    assert!((60_000..=64 << 10).contains(&sent), "{sent}");
    // Retransmissions would go first, and need no window.
    while pair.client.buffers.sender.take_lost(1 << 16).is_some() {}
    assert_eq!(pair.client.next_in_stream(), Next::Blocked);
    // The peer reads enough to open the window by a quarter of a full datagram.
    let fields = AckFields {
        delay: Duration::ZERO,
        dropped: false,
        ack_offset: Offset::ZERO.plus(sent),
        window: Window::new(17 << 10),
        unread: 0,
        ecn: None,
    };
    let (path, client) = (pair.client.send_conditions(), &mut pair.client);
    let effect = client.buffers.on_cumulative(&fields, || path);
    assert!(effect.has_window_advanced);
    assert_eq!(pair.client.next_in_stream(), Next::New);
}

/// The local interface's MTU shrinks during a transfer. That is neither loss nor congestion, and
/// the same bytes are resent immediately in smaller datagrams.
#[test]
fn emsgsize_resends_data_in_smaller_datagrams() {
    // The MTU search sends one probe per RTT. A small window slows the transfer, so that the search
    // ends before the transfer does.
    let mut pair = Pair::open(gradual().with_receive_window(48 << 10));
    let data = bytes_of(3, 0, 800_000);
    assert_eq!(pair.client.write(&data), Ok(data.len()));
    let mut received = receive(&mut pair, 100_000);
    assert_eq!(pair.client.info(pair.now).path_mtu, 1_472);
    pair.interface = 1_300;
    let (before, from, now) = (pair.client.info(pair.now), pair.sent.len(), pair.now);
    received.extend(receive(&mut pair, 100_000));
    assert!(longest_since(&pair, from) <= 1_300);
    let rest = data.len() - received.len();
    received.extend(receive(&mut pair, rest));
    assert!(received == data, "every byte, once and in order");
    let info = pair.client.info(pair.now);
    assert!(
        (1_285..=1_300).contains(&info.path_mtu),
        "{}",
        info.path_mtu
    );
    assert_eq!((info.packets_lost, info.black_holes), (0, 0));
    assert!(info.cwnd >= before.cwnd, "no congestion");
    let numbered = info.packets_acked + info.packets_lost;
    assert!(
        info.packets_sent >= numbered,
        "unsent packets are not counted"
    );
    assert!(
        pair.now - now < Duration::from_secs(2),
        "no timeout: {:?}",
        pair.now - now
    );
}

#[test]
fn interface_mtu_below_base_causes_no_resend_loop() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(&[1; 100_000]).expect("buffer space");
    pair.run_for(Duration::from_millis(200));
    let mut refused = 0;
    let _ = flush_all(&mut pair.client, pair.now, |batch| {
        if batch.segment_size() <= 1_100 {
            return SendOutcome::All;
        }
        refused += 1;
        assert!(refused < 100, "the same size is retried forever");
        SendOutcome::TooLarge(0)
    });
}

#[test]
fn emsgsize_mid_batch_counts_only_transmitted_datagrams_as_sent() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(&[1; 300_000]).expect("buffer space");
    receive(&mut pair, 250_000);
    pair.client.write(&[1; 300_000]).expect("buffer space");
    let sent = pair.client.info(pair.now).packets_sent;
    let count = flush_one(&mut pair.client, pair.now, SendOutcome::TooLarge(1));
    assert!(count > 1, "the window is open");
    assert_eq!(pair.client.info(pair.now).packets_sent, sent + 1);
}

/// If only MTU probes are lost, the MTU and cwnd stay unchanged, and no data is retransmitted.
#[test]
fn lost_mtu_probes_cause_no_backoff_or_retransmission() {
    let mut pair = Pair::open(gradual());
    pair.interface = usize::MAX;
    pair.filter = Box::new(|_, up, packet| !(up && matches!(packet.body, Body::Probe(_))));
    pair.client
        .write(&bytes_of(4, 0, 800_000))
        .expect("buffer space");
    let received = receive(&mut pair, 800_000);
    assert!(received == bytes_of(4, 0, 800_000));
    let info = pair.client.info(pair.now);
    assert!(info.packets_lost >= 5, "probes were lost: {info:?}");
    assert_eq!((info.bytes_retransmitted, info.ssthresh), (0, u64::MAX));
    assert_eq!((info.path_mtu, info.black_holes), (1_200, 0));
}

/// The path MTU shrinks during a transfer, without any ICMP error.
#[test]
fn black_hole_stalls_transfer_at_most_three_ptos() {
    for most in [1_200, 1_280, 1_400] {
        let mut pair = Pair::open(gradual());
        let data = bytes_of(5, 0, 800_000);
        assert_eq!(pair.client.write(&data), Ok(data.len()));
        let mut received = receive(&mut pair, 200_000);
        let timeout = pair.client.recovery.pto();
        pair.path_max = most;
        let (fell, mut stalled, mut last) = (pair.now, Duration::ZERO, pair.now);
        while received.len() < data.len() {
            pair.transmit();
            let next = pair
                .next()
                .expect("a pending arrival or timeout")
                .max(pair.now);
            pair.step(next);
            let more = read_all(pair.server());
            if !more.is_empty() {
                stalled = stalled.max(pair.now - last);
                last = pair.now;
                received.extend(more);
            }
        }
        assert!(received == data);
        let took = pair.now - fell;
        println!("{most}: timeout {timeout:?}, longest gap {stalled:?}, {took:?} in all");
        assert!(stalled <= timeout * 3, "{stalled:?} > 3 * {timeout:?}");
        let info = pair.client.info(pair.now);
        assert!(info.cwnd >= 2 * 1_472);
        assert_eq!(info.path_mtu, 1_200);
    }
}

/// After the local address changes, an unsent batch counts neither as sent nor as lost, and is
/// resent immediately. The estimates for the old path are reset.
#[test]
fn local_address_change_requeues_batch_without_counting_loss() {
    let mut pair = Pair::open(Config::default());
    let data = bytes_of(3, 0, 400_000);
    pair.client.write(&data[..300_000]).expect("buffer space");
    let mut received = receive(&mut pair, 300_000);
    pair.client.write(&data[300_000..]).expect("buffer space");
    let before = pair.client.info(pair.now);
    assert_eq!(before.path_mtu, 1_472);

    let count = flush_one(&mut pair.client, pair.now, SendOutcome::Moved(0));
    assert!(count > 1, "the window is open");
    let info = pair.client.info(pair.now);
    assert_eq!((info.path_mtu, info.srtt), (1_200, None));
    assert_eq!(
        (info.packets_sent, info.packets_lost),
        (before.packets_sent, before.packets_lost)
    );
    let from = pair.sent.len();
    pair.transmit();
    let left = pair.sent[from..].iter().filter(|(_, up, _)| *up);
    assert!(left.count() > 1, "at once");
    received.extend(receive(&mut pair, 100_000));
    assert!(received == data, "every byte, once and in order");
}

/// The peer must learn the new address even if no data is in flight.
#[test]
fn local_address_change_sends_a_probe() {
    let mut pair = Pair::open(Config::default());
    let from = pair.sent.len();
    pair.client.handle_moved(pair.now);
    pair.transmit();
    assert_eq!(pair.kinds_since(from), [(true, "PROBE")]);
}
