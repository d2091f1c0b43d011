use aqueduct_testkit::tier;

use super::*;

fn params() -> SynParams {
    SynParams {
        cid: ConnectionId::new(0xc11e).expect("not 0"),
        first: PacketNumber::new(0x3fff_ffff),
        window: Window::new(u32::MAX),
        max_datagram: 65_507,
        max_ack_delay: Some(Duration::from_micros(u64::from(u32::MAX))),
        idle_timeout: Some(Duration::from_millis(u64::from(u32::MAX))),
        dgram_max: Some(u16::MAX),
        features: Some(u32::MAX),
        incarnation: Some(u64::MAX),
    }
}

fn cookies(seed: u8) -> Cookies {
    Cookies::new(&mut Random::new(&[seed; 32]))
}

fn from() -> SocketAddr {
    "192.0.2.7:40000".parse().expect("an address")
}

fn over_udp() -> (SocketAddr, Transport) {
    (from(), Transport::Udp)
}

fn millis(at: u64) -> Time {
    Time::from_millis(at)
}

#[test]
fn cookie_round_trips_syn_parameters() {
    let cookies = cookies(1);
    let bare = SynParams {
        max_ack_delay: None,
        idle_timeout: None,
        dgram_max: None,
        features: None,
        incarnation: None,
        ..params()
    };
    let some = SynParams {
        dgram_max: Some(0),
        incarnation: None,
        ..params()
    };
    for params in [params(), bare, some] {
        let issued = cookies.issue(millis(90_000), from(), &params, Window::new(77));
        let verified = cookies.verify(millis(90_250), over_udp(), issued.cid, &issued.cookie);
        let expected = VerifiedCookie {
            params,
            advertised: Window::new(77),
            first: issued.first,
            age: Duration::from_millis(250),
        };
        assert_eq!(verified, Ok(expected));
    }
}

#[test]
fn only_tcp_may_return_a_cookie_from_elsewhere() {
    let (cookies, now) = (cookies(1), millis(90_000));
    let issued = cookies.issue(now, from(), &params(), Window::new(77));
    let elsewhere = SocketAddr::from(([192, 0, 2, 8], 1));
    let verify = |transport, cid, cookie: &[u8]| {
        let verified = cookies.verify(now, (elsewhere, transport), cid, cookie);
        verified.map(|it| (it.params, it.first))
    };
    let (cid, forged) = (issued.cid, Err(BadCookie::Forged));
    assert_eq!(
        verify(Transport::Tcp, cid, &issued.cookie),
        Ok((params(), issued.first))
    );
    assert_eq!(verify(Transport::Udp, cid, &issued.cookie), forged);
    assert_eq!(verify(Transport::Tcp, params().cid, &issued.cookie), forged);
    for bit in 0..(BODY_BYTES + HALF_HASH_BYTES) * 8 {
        let mut cookie = issued.cookie;
        cookie[bit / 8] ^= 1 << (bit % 8);
        assert!(verify(Transport::Tcp, cid, &cookie).is_err(), "bit {bit}");
    }
}

#[test]
fn modified_or_truncated_cookie_is_rejected() {
    let cookies = cookies(1);
    let issued = cookies.issue(millis(90_000), from(), &params(), Window::new(77));
    for bit in 0..COOKIE_BYTES * 8 {
        let mut cookie = issued.cookie;
        cookie[bit / 8] ^= 1 << (bit % 8);
        let result = cookies.verify(millis(90_000), over_udp(), issued.cid, &cookie);
        assert!(result.is_err(), "bit {bit}");
    }
    for len in 0..COOKIE_BYTES {
        let result = cookies.verify(
            millis(90_000),
            over_udp(),
            issued.cid,
            &issued.cookie[..len],
        );
        assert_eq!(result, Err(BadCookie::Forged), "{len} bytes");
    }
}

#[test]
fn cookie_lasts_thirty_seconds_across_key_rotation() {
    let cookies = cookies(1);
    for issued_at in [
        0, 29_999, 30_000, 31_000, 59_999, 60_000, 100_000, 15_360_000,
    ] {
        let issued = cookies.issue(millis(issued_at), from(), &params(), Window::new(77));
        for (age, is_good) in [
            (0, true),
            (30_000, true),
            (30_001, false),
            (60_000, false),
            (125_000, false),
        ] {
            let now = millis(issued_at + age);
            let result = cookies.verify(now, over_udp(), issued.cid, &issued.cookie);
            assert_eq!(
                result.is_ok(),
                is_good,
                "minted at {issued_at}, {age} ms old"
            );
        }
    }
}

#[test]
fn keys_differ_by_epoch_and_by_endpoint() {
    let one = cookies(1);
    let now = millis(1_000);
    let issued = one.issue(now, from(), &params(), Window::new(77));
    let result = cookies(2).verify(now, over_udp(), issued.cid, &issued.cookie);
    assert_eq!(result, Err(BadCookie::Forged));
    // After 256 epochs the key ID repeats, but the key is different.
    let later = millis(256 * 60_000 + 1_000);
    let result = one.verify(later, over_udp(), issued.cid, &issued.cookie);
    assert_eq!(result, Err(BadCookie::Forged));
    // A client's connection ID is constant within an epoch, and changes in the next.
    let ids = [1_000, 59_999, 60_000]
        .map(|at| one.issue(millis(at), from(), &params(), Window::new(7)).cid);
    assert_eq!(ids[0], ids[1]);
    assert_ne!(ids[1], ids[2]);
}

#[test]
fn issued_ids_depend_on_client_address_port_and_id() {
    let cookies = cookies(1);
    let issue = |from: &str, cid: u64| {
        let params = SynParams {
            cid: ConnectionId::new(cid).expect("not 0"),
            ..params()
        };
        let issued = cookies.issue(
            millis(0),
            from.parse().expect("an address"),
            &params,
            Window::new(7),
        );
        (issued.cid, issued.first)
    };
    let all = [
        issue("192.0.2.7:1", 1),
        issue("192.0.2.7:2", 1),
        issue("192.0.2.8:1", 1),
        issue("[2001:db8::1]:1", 1),
        issue("192.0.2.7:1", 2),
    ];
    for (at, one) in all.iter().enumerate() {
        for other in &all[..at] {
            assert_ne!(one.0, other.0);
            assert_ne!(one.1, other.1);
        }
    }
    // An IPv4 address and its IPv4-mapped form are the same client.
    assert_eq!(issue("192.0.2.7:1", 1), issue("[::ffff:192.0.2.7]:1", 1));
}

/// The connection IDs that a server issues must be unpredictable.
#[test]
fn issued_connection_ids_are_unique_and_unbiased() {
    let cookies = cookies(3);
    let count: usize = tier(160_000, 1_000_000);
    let mut ids: Vec<u64> = (1..)
        .take(count)
        .map(|cid| {
            let cid = ConnectionId::new(cid).expect("not 0");
            cookies.local_cid(0, from(), cid).get()
        })
        .collect();
    for bit in 0..64 {
        let ones = ids.iter().filter(|id| **id >> bit & 1 == 1).count();
        // The tolerance is five standard deviations.
        assert!(
            ones.abs_diff(count / 2) < count.isqrt() * 5 / 2,
            "bit {bit}: {ones}"
        );
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), count);
}

#[test]
fn constant_time_comparison_checks_every_byte_and_length() {
    assert!(is_equal(b"abc", b"abc"));
    assert!(!is_equal(b"abc", b"abd"));
    assert!(!is_equal(b"xbc", b"abc"));
    assert!(!is_equal(b"abc", b"ab"));
}

#[test]
fn encoded_body_fills_its_buffer_exactly() {
    let mut bytes = [0; BODY_BYTES];
    let mut writer = Writer(&mut bytes);
    let body = Body {
        issued: millis(1),
        advertised: Window::new(2),
        params: params(),
    };
    body.encode(9, &mut writer);
    assert!(writer.0.is_empty());
}

#[test]
fn window_under_memory_pressure_has_its_own_connection_id() {
    let cookies = cookies(1);
    let [small, usual] = [SMALL_WINDOW, 1 << 18]
        .map(|it| cookies.issue(millis(0), from(), &params(), Window::new(it)));
    assert_ne!(small.cid, usual.cid);
    assert_ne!(small.first, usual.first);
}
