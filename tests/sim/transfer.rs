//! Complete transfers over paths without random loss.

use aqueduct::config::Config;
use aqueduct::sim::{Link, apps};

use crate::sim::{Pair, ms, secs};

#[test]
fn bytes_arrive_over_a_perfect_link() {
    Pair::new(1, Link::new().delay(ms(10))).upload(1_000_000, secs(10));
}

#[test]
fn empty_stream_delivers_eof() {
    Pair::new(1, Link::new().delay(ms(10))).upload(0, secs(2));
}

#[test]
fn transfers_of_many_small_sizes_complete() {
    for bytes in (1..=40).chain(1_100..1_260).chain(2_300..2_420) {
        Pair::new(bytes, Link::new().delay(ms(1))).upload(bytes, secs(5));
    }
}

#[test]
fn bidirectional_transfer_completes() {
    let mut pair = Pair::new(
        2,
        Link::new()
            .rate_bits(20_000_000)
            .queue_bytes(60_000)
            .delay(ms(20)),
    );
    pair.listen(|| apps::Transfer::send(400_000).label(1).expecting(2));
    let key = pair.connect(apps::Transfer::send(500_000).label(2).expecting(1));
    pair.run_to_close(key, secs(30));
    assert_eq!(pair.sim.report(key).read, 400_000);
    assert_eq!(pair.sim.report(pair.peer(key)).read, 500_000);
}

#[test]
fn echo_server_returns_every_byte_sent() {
    let mut pair = Pair::new(3, Link::new().rate_bits(20_000_000).delay(ms(5)));
    pair.listen(apps::Echo::default);
    let key = pair.connect(apps::Transfer::send(300_000).label(7).expecting(7));
    pair.run_to_close(key, secs(30));
    assert_eq!(pair.sim.report(key).read, 300_000);
    assert!(pair.sim.is_delivered(key) && pair.sim.is_delivered(pair.peer(key)));
}

#[test]
fn requests_take_one_round_trip_each() {
    let mut pair = Pair::new(4, Link::new().delay(ms(25)));
    pair.listen(|| apps::Responder::new(100, 300));
    let begin = pair.sim.now();
    let key = pair.connect(apps::Requests::new(100, 100, 300));
    assert!(
        pair.sim
            .run_until(secs(60), |sim| sim.report(key).read == 30_000)
    );
    let took = pair.sim.now() - begin;
    // One RTT for the handshake and one per request, with no Nagle or delayed-ACK stalls.
    assert_eq!(took, ms(50) * 101, "{took:?}");
}

#[test]
fn many_connections_share_two_sockets() {
    let mut pair = Pair::new(
        5,
        Link::new()
            .rate_bits(100_000_000)
            .queue_bytes(200_000)
            .delay(ms(10)),
    );
    pair.listen(apps::Transfer::sink);
    let keys: Vec<_> = (0..100)
        .map(|label| pair.connect(apps::Transfer::send(20_000).label(label)))
        .collect();
    let done = pair
        .sim
        .run_until(secs(60), |sim| keys.iter().all(|key| sim.is_closed(*key)));
    assert!(done);
    for key in keys {
        assert_eq!(pair.sim.report(pair.peer(key)).read, 20_000);
    }
}

#[test]
fn a_transfer_fills_the_link() {
    let mut pair = Pair::new(
        6,
        Link::new()
            .rate_bits(10_000_000)
            .queue_bytes(50_000)
            .delay(ms(20)),
    );
    let took = pair.upload(5_000_000, secs(60));
    let ideal = Link::new().rate_bits(10_000_000).serialization(5_000_000);
    assert!(
        took < ideal * 115 / 100,
        "{took:?} for {ideal:?} of link time"
    );
}

#[test]
fn transfer_completes_with_1200_byte_mtu() {
    let mut pair = Pair::new(7, Link::new().mtu(1_200).delay(ms(10)));
    pair.upload(300_000, secs(30));
    assert!(
        pair.sim.link_stats(pair.client, pair.server).too_large <= 7,
        "probes only: 1,472, 1,420, 1,392, 1,232, and 1,216 three times"
    );
}

#[test]
fn transfer_survives_mtu_drop() {
    let mut pair = Pair::new(8, Link::new().rate_bits(10_000_000).delay(ms(10)));
    pair.listen(apps::Transfer::sink);
    let key = pair.connect(apps::Transfer::send(2_000_000));
    assert!(
        pair.sim
            .run_until(secs(10), |sim| sim.bytes_delivered() > 500_000)
    );
    pair.sim.link(
        pair.client,
        pair.server,
        Link::new().rate_bits(10_000_000).delay(ms(10)).mtu(1_200),
    );
    pair.run_to_close(key, secs(120));
    assert!(pair.sim.is_delivered(key));
}

#[test]
fn single_byte_writes_and_reads_deliver_all_data() {
    let mut pair = Pair::new(9, Link::new().delay(ms(5)));
    pair.listen(|| apps::Transfer::sink().reads_of(1).expecting(3));
    let key = pair.connect(apps::Transfer::send(3_000).label(3).writes_of(1));
    pair.run_to_close(key, secs(60));
    assert_eq!(pair.sim.report(pair.peer(key)).read, 3_000);
}

#[test]
fn transfer_survives_paused_receiver_and_full_socket() {
    let mut pair = Pair::new(10, Link::new().rate_bits(50_000_000).delay(ms(10)));
    let (client, server) = (pair.client, pair.server);
    pair.sim.set_socket_buffer(server, 20_000);
    for second in 0..5 {
        pair.sim.after(secs(second) / 4 + ms(100), move |sim| {
            sim.pause(server, ms(80))
        });
        pair.sim.after(secs(second) / 4 + ms(220), move |sim| {
            sim.refuse_sends(client, ms(50))
        });
    }
    pair.upload(3_000_000, secs(60));
}

#[test]
fn transfer_completes_with_microsecond_rtts() {
    for micros in [0, 1, 10, 50] {
        let link = Link::new()
            .delay(std::time::Duration::from_micros(micros))
            .rate_bits(1_000_000_000);
        Pair::new(11, link).upload(2_000_000, secs(10));
    }
}

#[test]
fn rtt_of_weeks_does_not_overflow_timers() {
    // With an RTT of eight weeks, all timers must scale without overflowing.
    let one_way_delay = secs(8 * 7 * 24 * 3_600 / 2);
    let mut pair = Pair::new(12, Link::new().delay(ms(1)));
    let no_user_timeout = || Config::default().with_user_timeout(None);
    pair.sim
        .listen(pair.server, no_user_timeout(), apps::Transfer::sink);
    let app = apps::Transfer::send(10_000);
    let key = pair
        .sim
        .connect(pair.client, pair.server, no_user_timeout(), app);
    assert!(
        pair.sim
            .run_until(ms(5), |sim| sim.report(key).opened_at.is_some())
    );
    pair.sim
        .link(pair.client, pair.server, Link::new().delay(one_way_delay));
    pair.run_to_close(key, one_way_delay * 200);
    assert!(pair.sim.is_delivered(key));
}
