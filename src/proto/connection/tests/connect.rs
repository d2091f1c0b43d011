use super::*;

#[test]
fn handshake_takes_three_packets_and_returns_cookie() {
    let mut pair = Pair::open(Config::default().with_idle_probe(None));
    assert_eq!(
        pair.kinds_since(0),
        [(true, "SYN"), (true, "PROBE"), (false, "ACK")]
    );
    let third = decode(&pair.sent[1].2).expect("a packet");
    assert_eq!(third.options.cookie, Some(&b"proof"[..]));
    let opened = pair.news[0].iter().filter(|(it, _)| it.opened.is_some());
    let opened = Vec::from_iter(opened.map(|(it, ready)| (it.opened, ready.writable)));
    assert_eq!(opened, [(Some(cid(22)), true)]);
    assert_eq!(pair.closes(0), []);
    assert_eq!(pair.client.info(pair.now).srtt, Some(2 * ONE_WAY));
    assert_eq!(pair.client.state(), TcpState::Established);
    assert_eq!(pair.server().state(), TcpState::Established);
    assert_eq!(pair.next(), None, "an idle connection has no timer");
}

#[test]
fn client_repeats_cookie_until_server_responds() {
    let mut pair = Pair::new(Config::default());
    pair.run_for(2 * ONE_WAY - Duration::from_nanos(1));
    let mut lost = 0;
    pair.filter = Box::new(move |_, to_server, packet| {
        lost += usize::from(to_server && packet.options.cookie.is_some());
        lost == 0 || lost > 2
    });
    pair.run_for(Duration::from_nanos(1));
    assert_eq!(pair.client.write(b"hello"), Ok(5));
    pair.settle();
    assert_eq!(read_all(pair.server()), b"hello");
    let cookies = |to_server: bool| {
        let sent = pair.sent.iter().filter(|sent| sent.1 == to_server);
        sent.filter(|sent| decode(&sent.2).expect("a packet").options.cookie.is_some())
            .count()
    };
    assert!(
        cookies(true) >= 3,
        "the two lost ones and the one that arrived"
    );
    assert_eq!(cookies(false), 0);
}

#[test]
fn syn_is_retransmitted_until_connect_timeout() {
    let mut pair = Pair::new(Config::default());
    pair.filter = Box::new(|_, _, _| false);
    pair.run_for(Duration::from_millis(19_999));
    assert!(!pair.client.is_failed());
    let times: Vec<u64> = pair
        .sent
        .iter()
        .map(|sent| sent.0.as_nanos() / 1_000_000_000)
        .collect();
    assert_eq!(
        times.len(),
        13,
        "SYNs at 0, 0.2, 0.6, 1.4 and 3 s, then every 2 s: {times:?}"
    );
    pair.run_for(Duration::from_millis(1));
    let reason = pair.client.take_error().expect("a reason");
    assert_eq!(reason.kind(), std::io::ErrorKind::TimedOut);
    assert!(
        matches!(reason, CloseReason::ConnectTimedOut { attempts: 13, .. }),
        "{reason:?}"
    );
}

#[test]
fn syn_ack_with_wrong_echo_is_ignored() {
    use crate::wire::{Kind, Opening, Options, PacketBuilder};
    let mut pair = Pair::new(Config::default());
    pair.transmit();
    let mut buffer = [0; 256];
    let first = PacketNumber::new(77);
    let mut forged = PacketBuilder::new(&mut buffer, Kind::SynAck, Some(cid(11)), first);
    let window = Window::new(1);
    forged.opening(&Opening {
        cid: cid(66),
        max_datagram: 1_200,
        window,
        clock: 12_345,
        service: 0,
    });
    forged.options(&Options {
        cookie: Some(b"forged"),
        ..Options::default()
    });
    let len = forged.finish();
    pair.deliver(false, &buffer[..len]);
    assert!(!pair.client.is_open());
    pair.settle();
    assert_eq!(
        pair.client.peer_cid(),
        Some(cid(22)),
        "the real SYNACK is accepted"
    );
}

#[test]
fn a_dropped_connect_sends_nothing_more() {
    let mut pair = Pair::new(Config::default());
    pair.transmit();
    let sent = pair.sent.len();
    pair.client.release(pair.now, Linger::Background);
    pair.settle();
    assert_eq!(pair.sent.len(), sent);
    assert_eq!(pair.closes(0), [CloseRecord::Spent]);
}
