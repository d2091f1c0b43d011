use super::*;
use crate::wire::TruncatedNumber;

#[test]
fn only_the_active_closer_enters_time_wait() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(b"last words").expect("buffer space");
    pair.client.shutdown_write();
    pair.settle();
    assert_eq!(pair.client.state(), TcpState::FinWait2);
    assert_eq!(pair.server().state(), TcpState::CloseWait);
    assert_eq!(read_all(pair.server()), b"last words");
    let mut buf = [0; 1];
    assert_eq!(
        pair.server().read(&mut buf),
        Ok(0),
        "the end, after every byte"
    );
    pair.server().write(b"answer").expect("buffer space");
    pair.server().shutdown_write();
    pair.settle();
    assert_eq!(read_all(&mut pair.client), b"answer");
    assert_eq!(pair.client.read(&mut buf), Ok(0));
    assert_eq!(pair.client.state(), TcpState::TimeWait);
    assert!(matches!(
        pair.closes(0).pop(),
        Some(CloseRecord::TimeWait(_))
    ));
    assert_eq!(pair.closes(1).pop(), Some(CloseRecord::Spent));
    assert_eq!(pair.next(), None);
}

#[test]
fn simultaneous_close_delivers_data_and_enters_time_wait() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(b"from client").expect("buffer space");
    pair.client.shutdown_write();
    pair.server().write(b"from server").expect("buffer space");
    pair.server().shutdown_write();
    pair.settle();
    assert_eq!(read_all(&mut pair.client), b"from server");
    assert_eq!(read_all(pair.server()), b"from client");
    for closes in [pair.closes(0), pair.closes(1)] {
        assert!(
            matches!(closes[..], [CloseRecord::TimeWait(_)]),
            "{closes:?}"
        );
    }
}

#[test]
fn lost_fin_is_retransmitted() {
    for data in [&b""[..], b"with data"] {
        let mut pair = Pair::open(Config::default());
        let mut fins = 0;
        pair.filter = Box::new(move |_, _, packet| {
            fins += usize::from(packet.flags.fin);
            !(packet.flags.fin && fins <= 2)
        });
        if !data.is_empty() {
            pair.client.write(data).expect("buffer space");
        }
        pair.client.shutdown_write();
        pair.settle();
        assert_eq!(read_all(pair.server()), data);
        assert_eq!(pair.server().read(&mut [0; 1]), Ok(0));
        assert_eq!(pair.client.state(), TcpState::FinWait2);
    }
}

#[test]
fn reset_is_reported_once_after_buffered_data() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(b"before").expect("buffer space");
    pair.run_for(ONE_WAY * 3);
    pair.client.abort(ResetCode::from_application(300));
    pair.settle();
    let mut buf = [0; 16];
    assert_eq!(pair.server().read(&mut buf), Ok(6));
    let reason = CloseReason::Reset(ResetCode::from_application(300));
    assert_eq!(pair.server().read(&mut buf), Err(ReadError::Failed(reason)));
    assert_eq!(pair.server().read(&mut buf), Ok(0));
    assert_eq!(pair.server().write(b"x"), Err(WriteError::Closed));
    let now = pair.now;
    assert_eq!(pair.server().info(now).reset_code, Some(300));
}

#[test]
fn drop_with_unread_data_flushes_before_reset() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(b"never read").expect("buffer space");
    pair.run_for(ONE_WAY * 3);
    pair.server().write(b"my last words").expect("buffer space");
    let now = pair.now;
    pair.server().release(now, Linger::Background);
    pair.settle();
    let mut buf = [0; 32];
    assert_eq!(pair.client.read(&mut buf), Ok(13));
    assert_eq!(&buf[..13], b"my last words");
    let reason = CloseReason::Reset(ResetCode::UNREAD);
    assert_eq!(pair.client.read(&mut buf), Err(ReadError::Failed(reason)));
    assert_eq!(pair.client.read(&mut buf), Ok(0));
    assert_eq!(pair.client.write(b"x"), Err(WriteError::Closed));
    assert_eq!(pair.closes(1).pop(), Some(CloseRecord::Spent));
}

#[test]
fn second_write_to_closed_peer_fails() {
    let mut pair = Pair::open(Config::default());
    let now = pair.now;
    pair.server().release(now, Linger::Background);
    pair.settle();
    assert_eq!(pair.client.read(&mut [0; 1]), Ok(0));
    assert_eq!(pair.client.write(b"nobody reads this"), Ok(17));
    pair.settle();
    assert_eq!(pair.client.write(b"x"), Err(WriteError::Closed));
    assert_eq!(pair.client.read(&mut [0; 1]), Ok(0));
}

#[test]
fn orphaned_fin_wait_2_expires_after_a_minute() {
    let mut pair = Pair::open(Config::default());
    pair.client.release(pair.now, Linger::Background);
    pair.run_for(Duration::from_secs(50));
    assert_eq!(pair.closes(0).pop(), None);
    pair.run_for(Duration::from_secs(15));
    assert_eq!(pair.closes(0).pop(), Some(CloseRecord::Spent));
}

#[test]
fn fin_is_sent_despite_closed_window() {
    let mut pair = Pair::open(Config::default().with_receive_window(10_000));
    assert_eq!(pair.client.write(&bytes_of(1, 0, 10_000)), Ok(10_000));
    pair.client.shutdown_write();
    pair.settle();
    assert_eq!(pair.client.state(), TcpState::FinWait2);
    assert_eq!(read_all(pair.server()).len(), 10_000);
}

#[test]
fn unacked_data_fails_at_user_timeout() {
    let mut pair = Pair::open(Config::default().with_idle_probe(None));
    pair.filter = Box::new(|_, _, _| false);
    pair.client.write(b"anybody?").expect("buffer space");
    pair.run_for(Duration::from_millis(899_999));
    assert!(!pair.client.is_failed());
    pair.run_for(Duration::from_millis(2));
    let reason = CloseReason::TimedOut {
        after: Duration::from_secs(900),
    };
    assert_eq!(
        pair.client.read(&mut [0; 1]),
        Err(ReadError::Failed(reason))
    );
    assert_eq!(pair.next(), None);
}

/// Returns the number of the last packet sent.
fn last_sent(pair: &Pair) -> TruncatedNumber {
    let (_, _, bytes) = pair.sent.last().expect("a packet");
    decode(bytes).expect("a packet").pn
}

#[test]
fn four_verified_port_unreachables_fail_the_connection() {
    let mut pair = Pair::open(Config::default());
    pair.client.prefer_fast_failure();
    pair.filter = Box::new(|_, _, _| false);
    pair.client.write(b"x").expect("buffer space");
    pair.transmit();
    let start = pair.now;
    let interval = pair.client.recovery.pto().max(Duration::from_millis(10));
    for strike in 1..=4 {
        assert!(!pair.client.is_failed(), "before strike {strike}");
        let pn = last_sent(&pair);
        let stale = TruncatedNumber::new(pn.get().wrapping_sub(4_000));
        pair.client
            .handle_icmp(pair.now, IcmpError::PortUnreachable, Some(stale));
        pair.client
            .handle_icmp(pair.now, IcmpError::Unreachable, Some(pn));
        assert!(!pair.client.is_failed(), "unverified or another error");
        pair.client
            .handle_icmp(pair.now, IcmpError::PortUnreachable, Some(pn));
        pair.run_for(interval);
    }
    assert_eq!(pair.client.take_error(), Some(CloseReason::Gone));
    assert!(pair.now - start < Duration::from_secs(1));
}

/// After a NAT drops the peer's mapping, every packet causes a port-unreachable error. Four counted
/// errors fail the connection, so at most one error per probe interval must be counted.
#[test]
fn at_most_one_port_unreachable_is_counted_per_pto() {
    let mut pair = Pair::open(Config::default());
    pair.client.prefer_fast_failure();
    pair.filter = Box::new(|_, _, _| false);
    let begin = pair.now;
    let interval = pair.client.recovery.pto().max(Duration::from_millis(10));
    let mut errors = 0;
    while !pair.client.is_failed() {
        pair.client.write(&[7; 100]).expect("buffer space");
        pair.run_for(Duration::from_millis(1));
        let pn = last_sent(&pair);
        pair.client
            .handle_icmp(pair.now, IcmpError::PortUnreachable, Some(pn));
        errors += 1;
    }
    let after = pair.now - begin;
    println!("{after:?}, {errors} errors, {interval:?} between those that count");
    assert!(after >= 3 * interval, "{after:?}");
    assert!(after <= 5 * interval, "{after:?}");
}

#[test]
fn unknown_connection_reply_must_quote_a_packet_in_flight() {
    use crate::wire::{Kind, PacketBuilder};
    let mut pair = Pair::open(Config::default());
    pair.filter = Box::new(|_, _, _| false);
    pair.client.write(b"x").expect("buffer space");
    pair.transmit();
    let pn = decode(&pair.sent.last().expect("a packet").2)
        .expect("a packet")
        .pn;
    for (number, accepted) in [
        (pn.get() - 1, false),
        (pn.get() + 1, false),
        (pn.get(), true),
    ] {
        let mut buffer = [0; 32];
        let echoed = TruncatedNumber::new(number);
        let len = PacketBuilder::new(&mut buffer, Kind::Unknown, Some(cid(22)), echoed).finish();
        pair.deliver(false, &buffer[..len]);
        assert_eq!(pair.client.is_failed(), accepted, "{number}");
    }
    assert_eq!(pair.client.take_error(), Some(CloseReason::Forgotten));
}

#[test]
fn reset_with_implausible_packet_number_is_dropped() {
    use crate::wire::{Kind, PacketBuilder};
    let mut pair = Pair::open(Config::default());
    for (number, accepted) in [
        (8_999, false),
        (9_000 + (1 << 24) + 1, false),
        (9_000, true),
    ] {
        let mut buffer = [0; 32];
        let number = PacketNumber::new(number);
        let len = PacketBuilder::new(&mut buffer, Kind::Rst, Some(cid(11)), number).finish();
        pair.deliver(false, &buffer[..len]);
        assert_eq!(pair.client.is_failed(), accepted, "{number:?}");
    }
}

/// Duplicate packets must not produce a second `Closed` event, which would free the connection's
/// slot twice (noq #748).
#[test]
fn closed_event_is_reported_once() {
    let ends: [fn(&mut Pair); 4] = [
        |pair| {
            pair.client.shutdown_write();
            pair.server().shutdown_write();
        },
        |pair| pair.client.abort(ResetCode::ABORTED),
        |pair| {
            pair.client.release(pair.now, Linger::Background);
            pair.server().shutdown_write();
        },
        |pair| {
            pair.client.write(b"nobody answers").expect("buffer space");
            pair.filter = Box::new(|_, _, _| false);
        },
    ];
    for end in ends {
        let mut pair = Pair::open(Config::default());
        end(&mut pair);
        pair.run_for(Duration::from_secs(960));
        let once_more = pair.sent.clone();
        for (_, to_server, bytes) in once_more {
            pair.deliver(to_server, &bytes);
        }
        pair.run_for(Duration::from_secs(120));
        assert_eq!(pair.closes(0).len(), 1, "{:?}", pair.news);
        assert!(pair.closes(1).len() <= 1, "{:?}", pair.news);
    }
}

#[test]
fn reads_fail_after_close_discards_unread_data() {
    for arrives_late in [false, true] {
        let mut pair = Pair::open(Config::default());
        pair.client.write(b"upload").expect("open");
        pair.client.shutdown_write();
        if !arrives_late {
            pair.settle();
        }
        let now = pair.now;
        pair.server().release(now, Linger::Background);
        pair.settle();
        let (server, discarded) = (pair.server(), ReadError::Failed(CloseReason::Discarded));
        server.take_error();
        assert!(server.is_readable());
        assert_eq!(server.read(&mut [0; 8]), Err(discarded.clone()));
        assert_eq!(server.peek(&mut [0; 8]), Err(discarded.clone()));
        assert_eq!(server.read_bytes(8), Err(discarded));
    }
}

#[test]
fn writes_and_datagrams_fail_after_local_close() {
    let mut pair = Pair::open(Config::default());
    pair.server().write(b"unread").expect("open");
    pair.settle();
    pair.client.write(b"last").expect("open");
    pair.client.release(pair.now, Linger::Background);
    assert_eq!(pair.client.write(b"more"), Err(WriteError::Closed));
    assert_eq!(
        pair.client.send_datagram(pair.now, b""),
        Err(DatagramError::Closed)
    );
}

#[test]
fn failure_does_not_count_discarded_data_as_acked() {
    let mut pair = Pair::open(Config::default().with_receive_window(4_096));
    pair.client.write(&[7; 50_000]).expect("open");
    pair.settle();
    let before = pair.client.info(pair.now);
    pair.client.abort(ResetCode::ABORTED);
    let after = pair.client.info(pair.now);
    assert!(before.bytes_acked <= 4_096);
    assert_eq!(after.bytes_acked, before.bytes_acked);
    assert_eq!(after.bytes_sent, before.bytes_sent);
}
