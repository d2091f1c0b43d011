use super::*;

const LOOPBACK: [&str; 2] = ["127.0.0.1:1000", "127.0.0.1:2000"];
/// The payload of a batch of four 16,336-byte datagrams. `BATCHES` such batches exceed the 256 KiB
/// in flight at which coalescing starts.
const BATCH: usize = 4 * 16_304;
const BATCHES: usize = 6;
const SMALL: usize = 1_000;

/// Returns a pair and the number of stream bytes that its client has written. The client has a
/// large window, and enough data in flight for coalescing.
fn with_large_flight(addresses: [&str; 2]) -> (Pair, usize) {
    let config = Config::default()
        .with_receive_window(8 << 20)
        .with_send_buffer(8 << 20);
    let mut pair = Pair::between(addresses, config);
    pair.interface = 16_336;
    pair.settle();
    let mut written = 0;
    // Slow start opens the congestion window.
    while pair.client.info(pair.now).cwnd < 4 << 20 {
        written += pair
            .client
            .write(&bytes_of(7, written as u64, 1 << 20))
            .unwrap_or(0);
        pair.run_for(ONE_WAY);
        read_all(pair.server());
    }
    pair.run_for(4 * ONE_WAY);
    read_all(pair.server());
    // Write whole batches, so that coalescing holds nothing back. Then wait for the pacer.
    let data = bytes_of(7, written as u64, BATCHES * BATCH);
    assert_eq!(pair.client.write(&data), Ok(data.len()));
    pair.run_for(ONE_WAY / 2);
    (pair, written + data.len())
}

/// Returns the number of datagrams that the client has sent.
fn sent(pair: &Pair) -> usize {
    pair.sent
        .iter()
        .filter(|(_, to_server, _)| *to_server)
        .count()
}

#[test]
fn small_loopback_writes_coalesce_while_much_is_in_flight() {
    let (mut pair, mut written) = with_large_flight(LOOPBACK);
    let before = sent(&pair);
    for _ in 0..20 {
        written += pair
            .client
            .write(&bytes_of(7, written as u64, SMALL))
            .expect("buffer space");
        pair.transmit();
    }
    assert_eq!(sent(&pair), before, "twenty writes do not fill a batch");
    for _ in 0..80 {
        written += pair
            .client
            .write(&bytes_of(7, written as u64, SMALL))
            .expect("buffer space");
        pair.transmit();
    }
    assert!(sent(&pair) > before, "a hundred writes fill a batch");
    assert!(
        sent(&pair) - before <= 5,
        "the writes are sent in large datagrams"
    );
    // The data held back for coalescing is sent without a further write, once ACKs shrink the
    // flight.
    pair.settle();
    let read = read_all(pair.server());
    assert!(pair.client.is_all_acked());
    assert!(read.ends_with(&bytes_of(7, (written - SMALL) as u64, SMALL)));
}

#[test]
fn bulk_flow_is_acked_every_few_batches() {
    const ROUNDS: u32 = 4;
    let (mut pair, mut written) = with_large_flight([CLIENT, SERVER]);
    let (from, mut arrived) = (pair.sent.len(), 0);
    for _ in 0..2 * ROUNDS {
        let data = bytes_of(7, written as u64, 4 << 20);
        written += pair.client.write(&data).unwrap_or(0);
        pair.run_for(ONE_WAY);
        arrived += read_all(pair.server()).len();
    }
    let acks = pair.sent[from..].iter().filter(|sent| !sent.1).count();
    let batches = arrived / BATCH;
    assert!(acks >= 4 * ROUNDS as usize, "{acks}");
    assert!(
        (batches / 3..=batches).contains(&acks),
        "{acks} for {batches} batches"
    );
}

#[test]
fn shutdown_flushes_coalesced_writes() {
    let (mut pair, written) = with_large_flight(LOOPBACK);
    let before = sent(&pair);
    pair.client
        .write(&bytes_of(7, written as u64, SMALL))
        .expect("buffer space");
    pair.transmit();
    assert_eq!(sent(&pair), before, "the write is held for coalescing");
    pair.client.shutdown_write();
    pair.transmit();
    assert!(sent(&pair) > before, "the shutdown flushes the write");
}

#[test]
fn writes_to_non_loopback_peer_are_not_coalesced() {
    let (mut pair, written) = with_large_flight([CLIENT, SERVER]);
    let before = sent(&pair);
    pair.client
        .write(&bytes_of(7, written as u64, SMALL))
        .expect("buffer space");
    pair.transmit();
    assert_eq!(sent(&pair), before + 1);
}
