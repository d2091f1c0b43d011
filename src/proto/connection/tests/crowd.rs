//! Tests the deprecated API with which a driver schedules connections round-robin.

use super::*;

const QUANTUM: usize = (256 + 8) << 10;
const BUFFER: usize = 1 << 20;

fn has_writable_event(connection: &mut Connection) -> bool {
    std::iter::from_fn(|| connection.poll_event()).any(|event| event == Event::Writable)
}

#[test]
fn loopback_contention_limits_send_buffer_to_one_send_quantum() {
    let mut client = Pair::open(Config::new()).client;
    let data = bytes_of(1, 0, 2 * BUFFER);
    client.set_crowd(Crowd::Pass);
    assert!(!client.is_crowded(), "the connection never had to wait");
    client.set_crowd(Crowd::Wait);
    assert_eq!(client.write(&data), Ok(QUANTUM));
    for crowd in [Crowd::Turn, Crowd::Last, Crowd::Pass, Crowd::Wait] {
        client.set_crowd(crowd);
        assert_eq!(client.write(&data[QUANTUM..]), Err(WriteError::Blocked));
        assert!(!has_writable_event(&mut client));
    }
    let limit = client.write_limit();
    client.set_crowd(Crowd::None);
    assert!(
        client.write_limit() > limit,
        "a task retries only if the write limit has moved"
    );
    assert!(has_writable_event(&mut client));
    assert_eq!(client.write(&data[QUANTUM..]), Ok(BUFFER - QUANTUM));
}

#[test]
fn closed_peer_window_restores_full_send_buffer() {
    let mut pair = Pair::open(Config::new());
    let (data, mut written) = (bytes_of(1, 0, BUFFER), 0);
    for _ in 0..4 {
        pair.client.set_crowd(Crowd::Turn);
        written += pair.client.write(&data[written..]).unwrap_or(0);
        pair.run_for(Duration::from_millis(500));
    }
    assert_eq!(written, BUFFER);
}

#[test]
fn contention_does_not_shrink_fixed_send_buffer() {
    let mut client = Pair::open(Config::new().with_send_buffer(BUFFER)).client;
    client.set_crowd(Crowd::Wait);
    assert_eq!(client.write(&bytes_of(1, 0, BUFFER)), Ok(BUFFER));
}

/// Returns a pair past slow start, whose client has a full send buffer and is told to wait.
fn waiting() -> Pair {
    let mut pair = Pair::open(Config::new().with_receive_window(4 << 20));
    assert_eq!(pair.client.write(&bytes_of(1, 0, BUFFER)), Ok(BUFFER));
    pair.run_for(Duration::from_millis(500));
    assert_eq!(read_all(pair.server()), bytes_of(1, 0, BUFFER));
    pair.client.set_crowd(Crowd::Wait);
    let more = bytes_of(1, BUFFER as u64, BUFFER);
    assert_eq!(pair.client.write(&more), Ok(QUANTUM));
    pair
}

#[test]
fn only_last_packet_of_burst_sets_immediate_ack_and_psh() {
    let mut pair = waiting();
    pair.client.set_near();
    let mut flags = Vec::new();
    for crowd in [Crowd::Turn, Crowd::Last, Crowd::Wait] {
        let mut batch = Batch::new();
        pair.client.set_crowd(crowd);
        pair.client.poll_transmit(pair.now, &mut batch);
        let packets = batch.datagrams().map(|bytes| decode(bytes).unwrap());
        flags.extend(packets.map(|packet| (packet.flags.imm, packet.flags.push)));
    }
    assert_eq!(flags.len(), 2 * 44, "two whole batches");
    assert_eq!(flags.pop(), Some((true, true)));
    assert!(flags.iter().all(|flags| *flags == (false, false)));
}

#[test]
fn low_rtt_hint_disables_pacing_under_contention() {
    let mut pair = waiting();
    assert!(!pair.client.is_near() && pair.client.info(pair.now).pacing_rate > 0);
    pair.client.set_near();
    pair.client.set_crowd(Crowd::Turn);
    pair.run_for(Duration::from_millis(200));
    assert_eq!(read_all(pair.server()), bytes_of(1, BUFFER as u64, QUANTUM));
    assert!(pair.client.is_near() && pair.client.info(pair.now).pacing_rate == 0);
    pair.client.set_crowd(Crowd::None);
    pair.client.set_near();
    assert!(
        pair.client.info(pair.now).pacing_rate > 0,
        "pacing resumes without contention"
    );
}
