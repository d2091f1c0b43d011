//! Tests unreliable datagrams.
use super::*;
use crate::limits::{DATAGRAM_BYTES_QUEUED_MAX, DATAGRAMS_QUEUED_MAX};

/// Returns a datagram that holds its number and then bytes derived from it, so that corruption is
/// detected.
fn numbered(number: u64, len: usize) -> Vec<u8> {
    let mut data = number.to_be_bytes().to_vec();
    data.extend(
        (8..)
            .map(|at| byte_at(number, at))
            .take(len.saturating_sub(8)),
    );
    data.truncate(len);
    data
}

fn number_of(data: &[u8]) -> u64 {
    let number = u64::from_be_bytes(data[..8].try_into().expect("eight bytes"));
    assert_eq!(
        data,
        numbered(number, data.len()),
        "the payload is unchanged"
    );
    number
}

fn receive_all(connection: &mut Connection) -> Vec<u64> {
    std::iter::from_fn(|| connection.recv_datagram().ok())
        .map(|data| number_of(&data))
        .collect()
}

#[test]
fn datagrams_flow_both_ways_despite_closed_window() {
    // The server does not read, so its receive window closes.
    let mut pair = Pair::open(Config::default().with_receive_window(2_400));
    pair.client.write(&[7; 10_000]).expect("buffer space");
    pair.settle();
    assert!(pair.client.info(pair.now).window < 2_400 && !pair.client.is_all_acked());
    for number in 0..5 {
        pair.client
            .send_datagram(pair.now, &numbered(number, 1_000))
            .expect("open");
        pair.server
            .as_mut()
            .expect("accepted")
            .send_datagram(pair.now, &numbered(100 + number, 8))
            .expect("open");
    }
    pair.run_for(Duration::from_millis(50));
    assert_eq!(receive_all(pair.server()), [0, 1, 2, 3, 4]);
    assert_eq!(receive_all(&mut pair.client), [100, 101, 102, 103, 104]);
    let info = pair.client.info(pair.now);
    assert_eq!(
        (
            info.datagrams_sent,
            info.datagrams_received,
            info.datagrams_lost
        ),
        (5, 5, 0)
    );
    assert_eq!(pair.server().recv_datagram(), Err(DatagramError::Blocked));
}

#[test]
fn empty_datagram_is_delivered() {
    let mut pair = Pair::open(Config::default());
    pair.client.send_datagram(pair.now, &[]).expect("open");
    pair.run_for(Duration::from_millis(50));
    assert_eq!(pair.server().recv_datagram().as_deref(), Ok(&[][..]));
}

#[test]
fn lost_datagram_is_counted_and_not_retransmitted() {
    let mut pair = Pair::open(Config::default());
    pair.filter = Box::new(|_, _, packet| {
        let Body::Dgram { payload, .. } = &packet.body else {
            return true;
        };
        number_of(payload) % 3 != 1
    });
    for number in 0..9 {
        pair.client
            .send_datagram(pair.now, &numbered(number, 500))
            .expect("open");
        pair.run_for(Duration::from_millis(5));
    }
    pair.settle();
    assert_eq!(receive_all(pair.server()), [0, 2, 3, 5, 6, 8]);
    let info = pair.client.info(pair.now);
    assert_eq!((info.datagrams_sent, info.datagrams_lost), (9, 3));
    assert!(
        pair.client.is_open(),
        "a lost datagram does not close the connection"
    );
}

#[test]
fn oversized_datagram_is_refused() {
    let mut pair = Pair::open(Config::default());
    let max = pair.client.datagram_len_max().expect("open");
    assert_eq!(max, usize::from(pair.client.info(pair.now).path_mtu) - 32);
    let refused = pair.client.send_datagram(pair.now, &vec![0; max + 1]);
    assert_eq!(refused, Err(DatagramError::TooLarge { len: max + 1, max }));
    pair.client
        .send_datagram(pair.now, &numbered(3, max))
        .expect("it fits");
    pair.run_for(Duration::from_millis(50));
    assert_eq!(receive_all(pair.server()), [3]);
}

/// An application that sends only datagrams has no queued stream data to trigger the MTU search.
#[test]
fn oversized_datagram_triggers_mtu_search() {
    let mut pair = Pair::open(Config::default());
    let before = pair.client.datagram_len_max().expect("open");
    let large = numbered(3, 1_430);
    assert!(before < large.len(), "{before}");
    pair.client
        .send_datagram(pair.now, &large)
        .expect_err("too large");
    pair.settle();
    pair.client
        .send_datagram(pair.now, &large)
        .expect("buffer space");
    pair.settle();
    assert_eq!(receive_all(pair.server()), [3]);
}

#[test]
fn datagram_size_respects_peer_limit() {
    let mut pair = Pair::open(Config::default().with_datagram_max(0));
    assert_eq!(pair.client.datagram_len_max(), None);
    assert_eq!(
        pair.client.send_datagram(pair.now, b"x"),
        Err(DatagramError::Unsupported)
    );

    let pair = Pair::open(Config::default().with_datagram_max(10));
    assert_eq!(pair.client.datagram_len_max(), Some(10));
}

#[test]
fn full_datagram_queues_drop_their_oldest() {
    let mut pair = Pair::open(Config::default());
    let most = u64::try_from(DATAGRAMS_QUEUED_MAX).expect("a small number");
    for number in 0..most + 20 {
        pair.client
            .send_datagram(pair.now, &numbered(number, 8))
            .expect("open");
    }
    assert_eq!(pair.client.info(pair.now).datagrams_unsent, 20);
    pair.settle();
    for number in 1_000..1_010 {
        pair.client
            .send_datagram(pair.now, &numbered(number, 8))
            .expect("open");
    }
    pair.settle();
    let got = receive_all(pair.server());
    let wanted: Vec<u64> = (30..most + 20).chain(1_000..1_010).collect();
    assert_eq!(got, wanted);
    let now = pair.now;
    assert_eq!(pair.server().info(now).datagrams_unread, 10);

    for number in 0..2_000 {
        pair.client
            .send_datagram(pair.now, &numbered(number, 1_168))
            .expect("open");
        assert!(pair.client.memory() <= DATAGRAM_BYTES_QUEUED_MAX + (4 << 10));
    }
}

#[test]
fn datagrams_and_stream_share_the_path() {
    let mut pair = Pair::open(Config::default());
    let total = 600_000;
    let mut written = 0;
    let mut read = 0;
    let mut number = 0;
    while read < total {
        let block = vec![9; 20_000];
        if written < total {
            written += pair.client.write(&block).unwrap_or(0);
        }
        // Offer far more datagrams than the path carries. The stream must still progress.
        for _ in 0..64 {
            pair.client
                .send_datagram(pair.now, &numbered(number, 1_000))
                .expect("open");
            number += 1;
        }
        pair.run_for(Duration::from_millis(5));
        read += read_all(pair.server()).len();
        receive_all(pair.server());
        assert!(number < 1_000_000, "the stream starves: {read} bytes");
    }
    let info = pair.client.info(pair.now);
    assert!(
        info.datagrams_sent > 100,
        "{} datagrams",
        info.datagrams_sent
    );
}

#[test]
fn datagrams_are_refused_after_shutdown() {
    let mut pair = Pair::open(Config::default());
    pair.client
        .send_datagram(pair.now, &numbered(1, 8))
        .expect("open");
    pair.client.shutdown_write();
    assert_eq!(
        pair.client.send_datagram(pair.now, b"x"),
        Err(DatagramError::Closed)
    );
    pair.settle();
    assert_eq!(receive_all(pair.server()), [1]);
    assert_eq!(pair.server().recv_datagram(), Err(DatagramError::Closed));
    // The other direction is open.
    pair.server
        .as_mut()
        .expect("accepted")
        .send_datagram(pair.now, &numbered(2, 8))
        .expect("open");
    pair.settle();
    assert_eq!(receive_all(&mut pair.client), [2]);
}

#[test]
fn datagram_exceeding_reduced_mtu_is_dropped_and_counted() {
    let mut pair = Pair::open(Config::default());
    let big = vec![1; 1_440];
    pair.client.write(&vec![5; 400_000]).expect("buffer space");
    pair.settle();
    read_all(pair.server());
    pair.settle();
    assert!(
        pair.client.datagram_len_max() >= Some(1_440),
        "{:?}",
        pair.client.datagram_len_max()
    );
    pair.client
        .send_datagram(pair.now, &big)
        .expect("it fits now");
    pair.interface = 1_300;
    pair.settle();
    assert!(pair.client.datagram_len_max() < Some(1_300));
    let info = pair.client.info(pair.now);
    assert_eq!(info.datagrams_lost + info.datagrams_unsent, 1);
    assert_eq!(pair.server().recv_datagram(), Err(DatagramError::Blocked));
}

#[test]
fn datagram_packets_carry_pending_acks() {
    let mut pair = Pair::open(Config::default());
    let mut carried = 0;
    for number in 0..20 {
        // Datagrams do not request an immediate ACK, so the client's ACK is still pending when it
        // sends.
        pair.server
            .as_mut()
            .expect("accepted")
            .send_datagram(pair.now, &numbered(number, 9))
            .expect("open");
        pair.run_for(Duration::from_millis(10));
        pair.client
            .send_datagram(pair.now, &numbered(number, 100))
            .expect("open");
        let from = pair.sent.len();
        pair.transmit();
        carried += pair.sent[from..]
            .iter()
            .filter(|(_, _, bytes)| {
                let packet = crate::wire::decode(bytes).expect("valid");
                matches!(packet.body, Body::Dgram { .. }) && packet.ack.is_some()
            })
            .count();
    }
    assert!(carried > 10, "{carried} of 20");
}

/// A datagram that exceeds the anti-amplification limit of a new port waits until that port is
/// validated.
#[test]
fn large_datagram_waits_for_port_validation() {
    let mut pair = Pair::open(Config::default());
    pair.server()
        .write(&vec![7; 200_000])
        .expect("buffer space");
    pair.settle();
    assert_eq!(pair.server().mtu.size(), 1_472, "the search is over");
    super::read_all(&mut pair.client);
    pair.settle();
    pair.addresses[0] = address("192.0.2.1:999");
    let since = pair.sent.len();
    pair.client.write(&[7; 1_000]).expect("buffer space");
    pair.server
        .as_mut()
        .expect("accepted")
        .send_datagram(pair.now, &numbered(0, 8))
        .expect("open");
    pair.run_for(Duration::from_millis(11));
    pair.server
        .as_mut()
        .expect("accepted")
        .send_datagram(pair.now, &numbered(1, 1_400))
        .expect("open");
    // The first packet from the new port arrives at 10 ms, and the response to the challenge at 30
    // ms.
    pair.run_for(Duration::from_millis(11));
    let sent = &pair.sent[since..];
    let bytes = |up: bool| {
        let mine = sent.iter().filter(|(_, to_server, _)| *to_server == up);
        mine.map(|(_, _, bytes)| bytes.len()).sum::<usize>()
    };
    let (up, down) = (bytes(true), bytes(false));
    assert!(down <= 3 * up, "{down} for {up}");
    let largest = sent
        .iter()
        .filter(|sent| !sent.1)
        .map(|sent| sent.2.len())
        .max();
    assert!(largest <= Some(1_200), "{largest:?}");
    pair.run_for(Duration::from_millis(100));
    assert_eq!(receive_all(&mut pair.client), [0, 1]);
}

#[test]
fn queued_datagrams_precede_the_fin() {
    type Close = fn(&mut Connection, Time);
    let closes: [Close; 2] = [
        |client, now| client.release(now, Linger::Background),
        |client, _| client.shutdown_write(),
    ];
    for (close, text) in closes.into_iter().flat_map(|it| [(it, ""), (it, "bye")]) {
        // The client is open, but the server has not yet confirmed the handshake.
        let mut pair = Pair::new(Config::default());
        pair.run_for(2 * ONE_WAY);
        pair.client.write(text.as_bytes()).expect("open");
        for number in 0..50 {
            let datagram = numbered(number, 1_000);
            pair.client
                .send_datagram(pair.now, &datagram)
                .expect("open");
        }
        close(&mut pair.client, pair.now);
        while pair.server.as_ref().is_none_or(|it| !it.is_read_ended()) {
            pair.run_for(Duration::from_millis(1));
        }
        assert_eq!(receive_all(pair.server()), Vec::from_iter(0..50));
        assert_eq!(read_all(pair.server()), text.as_bytes());
    }
}

#[test]
fn drop_with_unread_data_sends_queued_datagrams_before_reset() {
    let mut pair = Pair::open(Config::default());
    pair.server().write(b"unread").expect("open");
    pair.settle();
    for number in 0..100 {
        let datagram = numbered(number, 1_000);
        pair.client
            .send_datagram(pair.now, &datagram)
            .expect("open");
    }
    pair.client.release(pair.now, Linger::Background);
    assert!(!pair.client.is_all_acked(), "an exit must wait for them");
    pair.settle();
    assert!(pair.server().is_failed());
    assert_eq!(receive_all(pair.server()), Vec::from_iter(0..100));
}

#[test]
fn stale_datagrams_are_dropped_and_do_not_hold_back_the_fin() {
    let (mut pair, age) = (Pair::open(Config::default()), Duration::from_millis(5));
    pair.client.set_datagram_max_age(Some(age));
    for number in 0..100 {
        let datagram = numbered(number, 1_000);
        pair.client
            .send_datagram(pair.now, &datagram)
            .expect("open");
    }
    pair.client.shutdown_write();
    // The first window leaves at once, and its ACKs come too late for the rest.
    pair.run_for(Duration::from_secs(1));
    let info = pair.client.info(pair.now);
    let (sent, expired) = (info.datagrams_sent, info.datagrams_expired);
    assert!((1..20).contains(&sent), "{info:?}");
    assert_eq!((sent + expired, info.datagrams_unsent), (100, expired));
    assert_eq!(receive_all(pair.server()), Vec::from_iter(0..sent));
    assert_eq!(pair.server().recv_datagram(), Err(DatagramError::Closed));
}
