//! An open connection under forgery, replay and truncation.

use std::time::Duration;

use aqueduct::Config;
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::protocol::connection::Carrier;
use aqueduct::protocol::drive::{Buffer, Received};
use aqueduct::protocol::endpoint::Endpoint;
use aqueduct::protocol::wire::{self, ConnectionId, Kind, PacketBuilder, PacketNumber};
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{ConnectionKey, Fate, Link, Loss, Reorder, Rng, content, seed};
use aqueduct_testkit::tier;

use crate::secure::keys::Keys;
use crate::secure::path::{Capture, LIMIT, Path, RTT};

fn sealed(capture: &Capture) -> Vec<Vec<u8>> {
    let all = capture.borrow();
    all.iter()
        .filter(|it| wire::is_sealed(it))
        .cloned()
        .collect()
}

fn field<const N: usize>(datagram: &[u8], at: usize) -> [u8; N] {
    datagram[at..at + N].try_into().unwrap()
}

/// Opens a connection that stays open, and returns it with the packets that each side has sent.
fn idle(path: &mut Path) -> (ConnectionKey, [Capture; 2]) {
    let captures = [
        path.capture(path.client, path.server),
        path.capture(path.server, path.client),
    ];
    let [client, server] = Keys::new().configs();
    let app = || {
        Transfer::send(20_000)
            .label(1)
            .expecting(1)
            .ending(Ending::Stay)
    };
    path.sim.listen(path.server, server, app);
    let key = path.sim.connect(path.client, path.server, client, app());
    path.sim.run_for(Duration::from_secs(5));
    assert_eq!(path.sim.bytes_delivered(), 40_000);
    (key, captures)
}

/// Writes 100 more bytes at the client.
fn write(path: &mut Path, key: ConnectionKey) {
    let mut bytes = [0; 100];
    content::fill(1, path.sim.report(key).written, &mut bytes);
    assert_eq!(path.sim.with(key, |io| io.write(&bytes)), Some(Ok(100)));
}

fn assert_alive(path: &mut Path, key: ConnectionKey) {
    let before = path.sim.bytes_delivered();
    write(path, key);
    path.sim.run_for(RTT * 10);
    assert_eq!(path.sim.bytes_delivered(), before + 100);
    assert_eq!(path.sim.report(key).failure, None);
}

#[test]
fn all_packets_after_handshake_are_encrypted() {
    let mut path = Path::new(1);
    let (_, captures) = idle(&mut path);
    let mut stream = vec![0; 20_000];
    content::fill(1, 0, &mut stream);
    for capture in captures {
        let all = capture.borrow();
        assert!(
            all.iter()
                .skip_while(|it| !wire::is_sealed(it))
                .all(|it| wire::is_sealed(it))
        );
        let wire = all.concat();
        assert!(wire.len() > stream.len());
        for chunk in stream.chunks(8).step_by(50) {
            assert!(!wire.windows(8).any(|it| it == chunk));
        }
    }
}

#[test]
fn keys_update_under_loss_and_reordering() {
    let link = Link::new().rate_bits(50_000_000).loss(Loss::random(0.1));
    let mut path = Path::over(seed(5), link.reorder(0.1, Reorder::Distance(10)));
    let configs = Keys::new()
        .securities()
        .map(|it| it.with_packets_per_key(64));
    let bytes = tier(3_000_000, 200_000_000);
    let key = path.start(configs.map(|it| Config::new().with_security(it)), bytes);
    path.sim.run_until(LIMIT * 20, |sim| sim.is_closed(key));
    path.assert_delivers(key, bytes);
}

#[test]
fn nonce_counters_strictly_increase() {
    let mut path = Path::over(seed(6), Link::new().rate_bits(20_000_000));
    let (client, server) = (path.client, path.server);
    let capture = path.capture(client, server);
    let [at_client, at_server] = Keys::new().configs();
    let app = Transfer::send(400_000).label(1).writes_of(300_000);
    path.sim
        .listen(server, at_server, || Transfer::sink().expecting(1));
    let key = path.sim.connect(
        client,
        server,
        at_client,
        app.writes_every(Duration::from_secs(20)),
    );
    for round in 3..8 {
        path.sim
            .after(RTT * round, move |sim| sim.refuse_sends(client, RTT / 2));
    }
    path.sim
        .after(RTT * 9, move |sim| sim.set_interface_mtu(client, 1_250));
    path.run_to_close();
    assert!(path.sim.is_delivered(key));
    let counters: Vec<_> = sealed(&capture)
        .iter()
        .map(|it| u32::from_be_bytes(field(it, 4)))
        .collect();
    assert!(counters.is_sorted_by(|a, b| a < b));
    assert!(
        counters.windows(2).any(|it| it[1] > it[0] + 1),
        "no send failed"
    );
}

#[test]
fn forged_packets_are_rejected_without_effect() {
    let mut path = Path::new(seed(7));
    let (key, [up, _]) = idle(&mut path);
    let (peer, from) = (path.sim.peer(key).unwrap(), path.sim.address(path.client));
    let (mut rng, originals) = (Rng::new(seed(7), "forger"), sealed(&up));
    let (mut before, sent) = (
        path.sim.info(peer).unwrap(),
        path.sim.link_stats(path.server, path.client),
    );
    let count = tier(20_000, 1_000_000);
    for _ in 0..count {
        let mut packet = originals[rng.index(originals.len())].clone();
        // Use a fresh nonce counter, and flip a bit after the header so that the packet is still
        // routed to the connection.
        packet[4..8].copy_from_slice(&(1_000 + rng.next_u32() % 1_000_000).to_be_bytes());
        let at = 22 + rng.index(packet.len() - 22);
        packet[at] ^= 1 << rng.below(8);
        path.sim.inject(from, path.server, &packet);
        path.sim.run_for(Duration::ZERO);
        before.udp.on_received(1, packet.len());
    }
    before.packets_rejected += count;
    assert_eq!(
        format!("{:?}", path.sim.info(peer).unwrap()),
        format!("{before:?}")
    );
    assert_eq!(path.sim.link_stats(path.server, path.client), sent);
    assert_alive(&mut path, key);
}

#[test]
fn every_bit_of_sealed_packet_is_authenticated() {
    let mut path = Path::new(1);
    let (key, _) = idle(&mut path);
    let (capture, from) = (
        path.capture(path.client, path.server),
        path.sim.address(path.client),
    );
    path.sim.filter(path.client, path.server, |_| Fate::Drop);
    write(&mut path, key);
    path.sim.run_for(RTT);
    let original = sealed(&capture).remove(0);
    for bit in 0..original.len() * 8 {
        let mut packet = original.clone();
        packet[bit / 8] ^= 1 << (bit % 8);
        path.sim.inject(from, path.server, &packet);
    }
    path.sim.run_for(RTT);
    assert_eq!(path.sim.bytes_delivered(), 40_000);
    path.sim.inject(from, path.server, &original);
    path.sim.run_for(RTT);
    assert_eq!(path.sim.bytes_delivered(), 40_100);
}

#[test]
fn replayed_packets_have_no_effect() {
    let mut path = Path::new(1);
    let (key, [up, down]) = idle(&mut path);
    let (peer, attacker) = (path.sim.peer(key).unwrap(), "192.0.2.66:6".parse().unwrap());
    let mut before = path.sim.info(peer).unwrap();
    // Replay the client's packets from its own address and from the attacker's. Further down, the
    // server's packets are also sent back to the server.
    for from in [path.sim.address(path.client), attacker] {
        for packet in sealed(&up) {
            path.sim.inject(from, path.server, &packet);
            before.packets_duplicate += 1;
            before.udp.on_received(1, packet.len());
        }
    }
    path.sim.run_for(Duration::ZERO);
    assert_eq!(
        format!("{:?}", path.sim.info(peer).unwrap()),
        format!("{before:?}")
    );
    let all = [up.borrow().clone(), down.borrow().clone()].concat();
    for packet in all {
        path.sim
            .inject(path.sim.address(path.client), path.server, &packet);
    }
    path.sim.run_for(RTT * 5);
    assert_eq!(path.sim.bytes_delivered(), 40_000);
    assert_alive(&mut path, key);
}

#[test]
fn a_batch_of_cleartext_data_is_counted_as_rejected() {
    let mut path = Path::new(1);
    let (key, _) = idle(&mut path);
    let mut batch = [0; 4 * 40];
    for (index, datagram) in (0..).zip(batch.chunks_mut(40)) {
        let (cid, number) = (ConnectionId::new(42), PacketNumber::new(7 + index));
        let mut packet = PacketBuilder::new(datagram, Kind::Data, cid, number);
        packet.aux(u16::try_from(index).unwrap());
        packet.offset(8 * index);
        packet.payload(b"8 bytes.");
        packet.finish();
    }
    assert!(wire::PacketRun::after(&batch[..40], &batch[40..]).is_some());
    let meta = wire::Meta {
        from: path.sim.address(path.server),
        to_ip: None,
        ecn: None,
    };
    let rejected = path.sim.with(key, |io| {
        let (now, before) = (io.now(), io.info().packets_rejected);
        let mut received = Received::new(Buffer::Bytes(&mut batch), 40, &meta);
        received.advance();
        let mut endpoint = Endpoint::new(Default::default(), [0; 32]);
        received.deliver(&mut endpoint, io.connection(), now, Carrier::Socket);
        io.info().packets_rejected - before
    });
    assert_eq!(rejected, Some(4));
}

#[test]
fn cleartext_packets_cannot_affect_secure_connection() {
    let mut path = Path::new(1);
    let (key, [_, down]) = idle(&mut path);
    let last = sealed(&down).pop().unwrap();
    let cid = ConnectionId::new(u64::from_be_bytes(field(&last, 8)));
    let next = PacketNumber::new(u64::from(u32::from_be_bytes(field(&last, 16))) + 1);
    let dropped = |path: &Path| {
        let info = path.sim.info(key).unwrap();
        info.packets_rejected + info.packets_duplicate
    };
    for kind in [Kind::Rst, Kind::Unknown, Kind::Data, Kind::Dgram] {
        let before = dropped(&path);
        let mut buffer = [0; 200];
        let mut packet = PacketBuilder::new(&mut buffer, kind, cid, next);
        if matches!(kind, Kind::Data | Kind::Dgram) {
            packet.payload(b"forged");
        }
        let len = packet.finish();
        assert!(wire::decode(&buffer[..len]).is_ok(), "{kind:?}");
        for _ in 0..10 {
            path.sim
                .inject(path.sim.address(path.server), path.client, &buffer[..len]);
            path.sim.run_for(Duration::from_millis(400));
        }
        // An UNKNOWN packet (the reply to an unknown connection ID) is never encrypted. It is
        // therefore not counted as rejected, and only triggers a probe.
        let counted = if kind == Kind::Unknown { 0 } else { 10 };
        assert_eq!(dropped(&path) - before, counted, "{kind:?}");
    }
    assert_eq!(path.sim.report(key).read, 20_000);
    assert!(
        path.sim
            .with(key, |io| io.recv_datagram())
            .unwrap()
            .is_err()
    );
    assert_alive(&mut path, key);
}

#[test]
fn a_restarted_peer_is_detected_within_seconds() {
    let mut path = Path::new(1);
    let (key, _) = idle(&mut path);
    path.sim.restart(path.server);
    write(&mut path, key);
    assert!(
        path.sim
            .run_until(Duration::from_secs(3), |sim| sim.is_closed(key))
    );
    assert_eq!(path.sim.report(key).failure, Some(CloseReason::Forgotten));
}

#[test]
fn secure_connection_supports_migration_datagrams_and_reset() {
    let mut path = Path::new(1);
    let (key, _) = idle(&mut path);
    let peer = path.sim.peer(key).unwrap();
    path.sim.rebind(path.client);
    assert_alive(&mut path, key);
    let moved = path.sim.connection(peer).unwrap().current_remote();
    assert_eq!(moved, path.sim.address(path.client));
    path.sim.with(key, |io| io.send_datagram(b"hello").unwrap());
    path.sim.run_for(RTT);
    assert_eq!(
        *path
            .sim
            .with(peer, |io| io.recv_datagram())
            .unwrap()
            .unwrap(),
        *b"hello"
    );
    path.sim
        .with(key, |io| io.abort(ResetCode::from_application(777)));
    path.sim.run_for(RTT);
    assert!(
        path.sim
            .report(peer)
            .failure
            .as_ref()
            .unwrap()
            .to_string()
            .contains("777")
    );
}

#[test]
fn reads_of_truncated_stream_return_error_instead_of_eof() {
    let configs = Keys::new().configs();
    let mut truncated = 0;
    for cut in 8..100 {
        let mut path = Path::new(1);
        path.attack(move |index, _| if index < cut { Fate::Pass } else { Fate::Drop });
        let [client, server] = configs.clone();
        path.sim
            .listen(path.server, server, || Transfer::send(65_536));
        let client = client.with_idle_timeout(Some(Duration::from_secs(30)));
        let key = path.sim.connect(
            path.client,
            path.server,
            client,
            |io: &mut aqueduct::sim::Io<'_>| {
                while io.read(&mut [0; 4_096]).is_ok_and(|len| len > 0) {}
                if io.connection().is_ended() {
                    let reads = [(); 3].map(|()| io.read(&mut [0; 1]));
                    assert!(reads.iter().all(|it| *it == reads[0]), "{reads:?}");
                }
            },
        );
        path.sim.run_until(LIMIT, |sim| sim.is_closed(key));
        let report = path.sim.report(key);
        if report.read < 65_536 {
            assert!(
                report.end_at.is_none() && report.failure.is_some(),
                "{cut}: {report:?}"
            );
            truncated += 1;
        }
    }
    assert!(truncated > 40);
}

#[test]
fn time_wait_answers_a_repeated_fin() {
    let mut path = Path::new(1);
    let [client, server] = Keys::new().configs();
    let reply = || Transfer::send(10).ending(Ending::AfterPeer);
    path.sim.listen(path.server, server, reply);
    let key = path
        .sim
        .connect(path.client, path.server, client, Transfer::send(10));
    assert!(path.sim.run_until(LIMIT, |sim| sim.report(key).read == 10
        && sim.report(key).written == 10));
    // The ACK of the server's FIN is lost.
    path.sim.partition_one_way(path.client, path.server);
    assert!(path.sim.run_until(LIMIT, |sim| sim.has_left(key)));
    path.sim.heal(path.client, path.server);
    path.assert_delivers(key, 10);
}
