//! Tests of the state kept for closed connections: TIME_WAIT entries and recently closed IDs.

use aqueduct_testkit::tier;

use super::*;

fn wait(remote: SocketAddr) -> CloseRecord {
    CloseRecord::TimeWait(last_ack(remote))
}

#[test]
fn time_wait_acks_only_ack_eliciting_packets() {
    let mut host = Host::new(Listening::Yes);
    let from = address(CLIENT);
    let (handle, open) = host.open(secs(0), from, 8);
    host.endpoint.remove(secs(1), handle, wait(from));
    assert_eq!((host.endpoint.len(), host.endpoint.time_wait_len()), (0, 1));
    let cid = open.local_cid;

    let mut acks = Vec::new();
    for (at, packet) in (1..).zip(numbered(cid).iter().chain([&fin(cid, 10)])) {
        acks.push(host.receive(secs(1 + at), from, packet).reply());
    }
    for (number, ack) in (41..).zip(&acks) {
        let packet = wire::decode(ack).expect("a packet");
        assert!(
            matches!(packet.body, Body::Ack { number: n } if n == number),
            "one more each time"
        );
        assert_eq!((packet.dcid, packet.pn.get()), (Some(id(0xbeef)), 7));
        let block = packet.ack.expect("an ACK block");
        assert_eq!(block.fields.ack_offset, Offset::new(12_346));
        let first = PacketNumber::new(1);
        let ranges = block
            .expand(PacketNumber::new(0x1_0000_0009), first)
            .expect("valid");
        assert_eq!(ranges.largest(), PacketNumber::new(0x1_0000_0005));
        assert_eq!(ranges.iter().count(), 1);
    }
    // TIME_WAIT ignores a RST (RFC 1337). It also ignores an ACK, or two peers in TIME_WAIT could
    // reply to each other forever.
    for packet in reply_packets(cid) {
        let reason = host.receive(secs(9), from, &packet).drop_reason();
        assert_eq!(reason, DropReason::TimeWait);
    }
}

#[test]
fn time_wait_replies_to_reflector_port_only_for_original_peer() {
    let mut host = Host::new(Listening::No);
    let (service, other) = (address("192.0.2.1:7"), address("192.0.2.1:4000"));
    let [to_service, to_other] = [service, other].map(|peer| {
        let (handle, open, _) = host.endpoint.open(peer, 0).expect("opens");
        host.endpoint.remove(secs(1), handle, wait(peer));
        data(open.local_cid, 1, &[0; 100])
    });
    host.receive(secs(2), service, &to_service).reply();
    for (from, packet) in [(address("192.0.2.2:7"), to_service), (service, to_other)] {
        let reason = host.receive(secs(3), from, &packet).drop_reason();
        assert_eq!(reason, DropReason::Unanswerable);
    }
}

#[test]
fn time_wait_acks_are_rate_limited() {
    let mut host = Host::new(Listening::Yes);
    let from = address(CLIENT);
    let (handle, open) = host.open(secs(0), from, 8);
    let (second, other) = host.open(secs(0), from, 9);
    host.endpoint.remove(secs(1), handle, wait(from));
    host.endpoint.remove(secs(1), second, wait(from));
    let mut replies = 0;
    for micro in 0..100_000 {
        let now = secs(1) + Duration::from_micros(micro);
        match host.receive(now, from, &fin(open.local_cid, micro)) {
            Outcome::Reply(_) => replies += 1,
            outcome => assert_eq!(outcome.drop_reason(), DropReason::TimeWait),
        }
    }
    assert_eq!(replies, 10);
    // The ACK rate limit is per TIME_WAIT entry, so a flood for one entry does not affect another.
    host.receive(secs(1), from, &fin(other.local_cid, 1))
        .reply();
}

#[test]
fn time_wait_never_amplifies_to_other_addresses() {
    let mut host = Host::new(Listening::Yes);
    let (handle, open) = host.open(secs(0), address(CLIENT), 8);
    host.endpoint.remove(secs(1), handle, wait(address(CLIENT)));
    let short = fin(open.local_cid, 1);
    // The peer still gets a reply after its NAT changes the port.
    host.receive(secs(2), address("192.0.2.7:9"), &short)
        .reply();
    let elsewhere = address("203.0.113.5:9");
    let reason = host.receive(secs(3), elsewhere, &short).drop_reason();
    assert_eq!(reason, DropReason::TimeWait);
    let long = data(open.local_cid, 2, &[0; 100]);
    host.receive(secs(3), elsewhere, &long).reply();
}

#[test]
fn fin_restarts_the_time_wait_timer() {
    let mut host = Host::new(Listening::Yes);
    let from = address(CLIENT);
    let (handle, open) = host.open(secs(0), from, 8);
    host.endpoint.remove(secs(10), handle, wait(from));
    assert_eq!(host.endpoint.poll_timeout(), Some(secs(70)));
    let cid = open.local_cid;
    // A FIN restarts the timer, but data does not.
    host.receive(secs(20), from, &data(cid, 9, b"x")).reply();
    host.receive(secs(40), from, &fin(cid, 10)).reply();
    host.endpoint.handle_timeout(secs(70));
    assert_eq!(host.endpoint.time_wait_len(), 1);
    assert_eq!(host.endpoint.poll_timeout(), Some(secs(100)));
    let last = secs(100) - Duration::from_nanos(1);
    host.receive(last, from, &data(cid, 11, b"x")).reply();
    // The entry has expired but has not been removed yet. The peer gets UNKNOWN.
    let unknown = host.receive(secs(100), from, &data(cid, 12, b"x")).reply();
    assert_eq!(wire::peek(&unknown).expect("a packet").kind, Kind::Unknown);
    host.endpoint.handle_timeout(secs(100));
    assert_eq!(host.endpoint.time_wait_len(), 0);
    assert_eq!(host.endpoint.poll_timeout(), None);
}

#[test]
fn time_wait_lasts_at_least_three_ptos() {
    let config = EndpointConfig::new().with_time_wait(Duration::ZERO);
    let mut host = Host::with(Listening::No, config);
    let (handle, open, _) = host.endpoint.open(address(CLIENT), 0).expect("opens");
    let mut last = last_ack(address(CLIENT));
    last.three_pto = Duration::from_millis(4_500);
    host.endpoint
        .remove(secs(10), handle, CloseRecord::TimeWait(last));
    let now = secs(10) + last.three_pto;
    host.receive(now, address(CLIENT), &fin(open.local_cid, 1))
        .reply();
    host.endpoint.handle_timeout(secs(15));
    assert_eq!(host.endpoint.time_wait_len(), 1, "the FIN restarted it");
    host.endpoint.handle_timeout(secs(20));
    assert_eq!(host.endpoint.time_wait_len(), 0);
}

/// Replays the third packet of a handshake every second. It must never open a second connection:
/// either the first is still open, or the endpoint remembers that it closed, or the cookie has
/// expired.
#[test]
fn replayed_cookie_never_reopens_a_connection() {
    for record in [CloseRecord::Spent, wait(address(CLIENT))] {
        for closed_at in [0, 1, 29, 30, 45] {
            for time_wait in [0, 60] {
                let life = Duration::from_secs(time_wait);
                let mut host =
                    Host::with(Listening::Yes, EndpointConfig::new().with_time_wait(life));
                let from = address(CLIENT);
                let syn_ack = host.syn_ack(secs(100), from, &Syn::new(8).bytes());
                let packet = third(&syn_ack);
                let arrival = host.receive(secs(100), from, &packet).arrival();
                let (handle, ..) = host.endpoint.admit(arrival);
                for second in 0..=120 {
                    let now = secs(100 + second);
                    if second == closed_at {
                        host.endpoint.remove(now, handle, record);
                    }
                    if host.endpoint.poll_timeout().is_some_and(|due| due <= now) {
                        host.endpoint.handle_timeout(now);
                    }
                    let outcome = host.receive(now, from, &packet);
                    assert!(!matches!(outcome, Outcome::Arrival(_)), "second {second}");
                }
                assert!(host.endpoint.is_empty());
            }
        }
    }
}

#[test]
fn packet_for_closed_connection_gets_unknown_connection_reply() {
    let mut host = Host::new(Listening::Yes);
    let from = address(CLIENT);
    let syn_ack = host.syn_ack(secs(0), from, &Syn::new(8).bytes());
    let arrival = host.receive(secs(0), from, &third(&syn_ack)).arrival();
    let (handle, open, _) = host.endpoint.admit(arrival);
    host.endpoint.remove(secs(1), handle, CloseRecord::Spent);
    for packet in [data(open.local_cid, 5, b"x"), third(&syn_ack)] {
        let unknown = host.receive(secs(1), from, &packet).reply();
        assert_eq!(wire::peek(&unknown).expect("a packet").kind, Kind::Unknown);
    }
}

/// Clients arrive at five times the rate that the table allows, for five lifetimes of its entries.
#[test]
fn full_closed_id_table_keeps_admitting_at_its_rate() {
    let mut host = Host::new(Listening::Yes);
    host.endpoint.spent_max = 60;
    let (from, mut admitted) = (address(CLIENT), 0);
    for client in 0..5 * 300 {
        let now = secs(client / 5);
        host.endpoint.handle_timeout(now);
        let syn_ack = host.syn_ack(now, from, &Syn::new(client + 1).bytes());
        match host.receive(now, from, &third(&syn_ack)) {
            outcome @ Outcome::Arrival(_) => {
                let (handle, ..) = host.endpoint.admit(outcome.arrival());
                host.endpoint.remove(now, handle, CloseRecord::Spent);
                admitted += 1;
            }
            refusal => assert_eq!(refusal.drop_reason(), DropReason::SpentFull),
        }
        assert!(host.endpoint.is_empty(), "a refusal creates no state");
    }
    assert_eq!(admitted, 300);
}

#[test]
fn full_closed_id_table_blocks_new_connections() {
    let mut host = Host::new(Listening::Yes);
    host.endpoint.spent_max = 3;
    let from = address(CLIENT);
    let mut thirds = Vec::new();
    let mut handles = Vec::new();
    for cid in 1..=3 {
        let syn_ack = host.syn_ack(secs(0), from, &Syn::new(cid).bytes());
        let arrival = host.receive(secs(0), from, &third(&syn_ack)).arrival();
        handles.push(host.endpoint.admit(arrival).0);
        thirds.push(third(&syn_ack));
    }
    // Open connections count against the size limit of the table of closed IDs, because each will
    // need an entry there when it closes.
    let fourth = host.syn_ack(secs(0), from, &Syn::new(4).bytes());
    let reason = host.receive(secs(0), from, &third(&fourth)).drop_reason();
    assert_eq!(reason, DropReason::SpentFull);
    for handle in handles {
        host.endpoint.remove(secs(0), handle, CloseRecord::Spent);
    }
    let reason = host.receive(secs(1), from, &third(&fourth)).drop_reason();
    assert_eq!(reason, DropReason::SpentFull);
    for packet in &thirds {
        let unknown = host.receive(secs(1), from, packet).reply();
        assert_eq!(wire::peek(&unknown).expect("a packet").kind, Kind::Unknown);
    }
    host.endpoint.handle_timeout(secs(60));
    host.open(secs(60), from, 5);
}

#[test]
fn stale_handle_does_not_affect_reused_slot() {
    let mut host = Host::new(Listening::No);
    let from = address(CLIENT);
    let (old, ..) = host.endpoint.open(from, 0).expect("opens");
    host.endpoint.remove(secs(0), old, CloseRecord::Spent);
    let (new, open, _) = host.endpoint.open(from, 0).expect("opens");
    assert_eq!(new.index, old.index, "the slot is used again");
    assert_ne!(new.generation, old.generation);
    // Operations on the stale handle do not affect the new connection.
    host.endpoint.remove(secs(0), old, CloseRecord::Spent);
    host.endpoint.on_opened(old, id(8));
    let found = host.receive(secs(0), from, &data(open.local_cid, 1, b""));
    assert!(matches!(found, Outcome::Connection(to, _) if to == new));
    let unknown = build(Kind::Unknown, Some(id(8)), 1, |_| {});
    assert_eq!(
        host.receive(secs(0), from, &unknown).drop_reason(),
        DropReason::NoConnection
    );
}

/// Memory stays flat while many connections are opened and closed immediately.
#[test]
fn connection_churn_does_not_leak_memory() {
    let mut host = Host::new(Listening::Yes);
    let from = address(CLIENT);
    let mut peak = 0;
    for round in 0..3 {
        for count in 0..tier(3_000, 20_000_u64) {
            let now = secs(round * 200) + Duration::from_millis(count);
            let (handle, open) = host.open(now, from, round * 100_000 + count + 1);
            let record = if count % 2 == 0 {
                CloseRecord::Spent
            } else {
                wait(from)
            };
            host.endpoint.remove(now, handle, record);
            let (handle, ..) = host.endpoint.open(open.remote, 0).expect("opens");
            host.endpoint.remove(now, handle, record);
            if host.endpoint.poll_timeout().is_some_and(|due| due <= now) {
                host.endpoint.handle_timeout(now);
            }
        }
        let capacity = capacity(&host.endpoint);
        if round == 0 {
            peak = capacity;
        }
        assert!(
            capacity <= peak,
            "round {round}: {capacity} after a peak of {peak}"
        );
        host.endpoint.handle_timeout(secs(round * 200 + 100));
        let endpoint = &host.endpoint;
        assert_eq!(
            (
                endpoint.len(),
                endpoint.time_wait_len(),
                endpoint.spent.len()
            ),
            (0, 0, 0)
        );
        assert_eq!(endpoint.passive, 0);
        assert_eq!(endpoint.poll_timeout(), None);
        assert!(
            self::capacity(endpoint) < 500,
            "{}",
            self::capacity(endpoint)
        );
    }
}

/// Returns the number of table entries that the endpoint has allocated.
pub(super) fn capacity(endpoint: &Endpoint) -> usize {
    endpoint.table.capacity() + endpoint.time_wait.capacity() + endpoint.spent.capacity()
}
