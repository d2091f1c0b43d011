//! Rules of docs/spec/WIRE.md that another implementation can observe.

use super::*;
use crate::error::Unreachable;

#[test]
fn retransmitted_syns_differ_only_in_timestamp() {
    let mut greased = 0;
    for seed in 0..200 {
        let mut pair = Pair::new(Config::default());
        pair.client.random = Random::new(seed);
        pair.filter = Box::new(|_, _, _| false);
        pair.run_for(Duration::from_secs(19));
        // Bytes 4 to 8 are the checksum, and 36 to 40 the timestamp.
        let rest = |bytes: &[u8]| [&bytes[..4], &bytes[8..36], &bytes[40..]].concat();
        let first = rest(&pair.sent[0].2);
        assert!(pair.sent.len() > 3);
        assert!(
            pair.sent.iter().all(|sent| rest(&sent.2) == first),
            "{seed}"
        );
        greased += usize::from(first.windows(2).any(|option| option == [0x2a, 0]));
    }
    assert!((3..30).contains(&greased), "{greased} of 200");
}

#[test]
fn an_idle_timeout_of_zero_means_none() {
    let pair = Pair::new(Config::default());
    let open = PassiveOpen {
        idle_timeout: Some(Duration::ZERO),
        ..pair.passive_open()
    };
    let mut server = Connection::accept(pair.now, open, pair.config.clone(), 2);
    server.handle_timeout(pair.now + Duration::from_secs(3_600));
    assert!(server.is_open());
}

#[test]
fn unread_count_excludes_the_fin() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(b"ab").expect("buffer space");
    pair.client.shutdown_write();
    pair.settle();
    assert_eq!(pair.server().read(&mut [0; 1]), Ok(1));
    pair.client.probe();
    pair.settle();
    let (.., last) = pair.sent.last().expect("the response to the probe");
    let fields = decode(last).expect("a packet").ack.expect("a block").fields;
    assert_eq!((fields.ack_offset.get(), fields.unread), (3, 1));
    assert!(!pair.client.is_all_read_by_peer());
}

#[test]
fn a_routing_error_fails_a_connect_at_once() {
    for error in [Unreachable::Host, Unreachable::Network] {
        let mut pair = Pair::new(Config::default());
        pair.transmit();
        pair.client.handle_unreachable(pair.now, error, None);
        let reason = pair.client.take_error();
        assert_eq!(reason, Some(CloseReason::Unreachable(error)));
    }
}

#[test]
fn routing_error_is_reported_at_user_timeout() {
    for heals in [false, true] {
        let timeout = Duration::from_secs(30);
        let mut pair = Pair::open(Config::default().with_user_timeout(Some(timeout)));
        pair.filter = Box::new(|_, _, _| false);
        pair.client.write(b"lost").expect("buffer space");
        pair.transmit();
        let quoted = pair.client.last_sent();
        pair.client
            .handle_unreachable(pair.now, Unreachable::Network, quoted);
        assert!(pair.client.is_open());
        let mut expected = CloseReason::Unreachable(Unreachable::Network);
        if heals {
            pair.filter = Box::new(|_, _, _| true);
            pair.settle();
            pair.filter = Box::new(|_, _, _| false);
            pair.client.write(b"lost again").expect("buffer space");
            expected = CloseReason::TimedOut { after: timeout };
        }
        pair.run_for(2 * timeout);
        assert_eq!(pair.client.take_error(), Some(expected));
    }
}

#[test]
fn display_and_debug_explain_the_reset_code() {
    let reason = CloseReason::Reset(ResetCode::UNREAD);
    for text in [format!("{reason}"), format!("{reason:?}")] {
        assert!(text.contains("code 2: closed with unread data"), "{text}");
    }
}

#[test]
fn small_probe_is_not_batched_with_large_one() {
    let mut pair = Pair::open(Config::default());
    pair.client.write(&[7; 2_000]).expect("buffer space");
    let (mut now, mut segments) = (pair.now, Vec::new());
    for _ in 0..6 {
        let _ = flush_all(&mut pair.client, now, |batch| {
            segments.push(batch.segment_size());
            SendOutcome::All
        });
        now = pair.client.poll_timeout().expect("a probe timeout").at;
        pair.client.handle_timeout(now);
    }
    assert!(segments.contains(&548), "{segments:?}");
}
