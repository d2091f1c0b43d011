use std::net::{IpAddr, Ipv6Addr};

use aqueduct_testkit::cases;

use super::*;

const STATUS: u64 = 0x200;
const ENCRYPTED: u64 = 0x100;

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

/// Returns an address in a network of its own.
fn separate(index: u32) -> IpAddr {
    (index << 8).to_be_bytes().into()
}

/// Returns an address in one IPv6 /56.
fn same_site(index: u32) -> IpAddr {
    let subnet = u128::from(index % 256) << 64;
    Ipv6Addr::from_bits(0xfd << 120 | subnet | u128::from(index)).into()
}

#[derive(Default)]
struct Server {
    table: Handshakes,
    count: u32,
}

impl Server {
    fn begin(&mut self, now: Time, ip: fn(u32) -> IpAddr) -> Handle {
        self.try_begin(now, ip).expect("there is room")
    }

    fn try_begin(&mut self, now: Time, ip: fn(u32) -> IpAddr) -> Option<Handle> {
        self.count += 1;
        let (index, generation) = (self.count, 0);
        let (handle, network) = (Handle { index, generation }, Network::of(ip(index)));
        self.table.make_room_to_wait(now, network).then(|| {
            (self.table).insert(now, handle, network, false);
            handle
        })
    }

    fn sign(&mut self, now: Time) -> Vec<Handle> {
        Vec::from_iter(std::iter::from_fn(|| {
            let handle = self.table.poll_start(now, false)?;
            (self.table).on_signed(now, handle, SignedFlight(FragmentSet::first(2)));
            Some(handle)
        }))
    }

    /// Signs handshakes at time zero until one has to wait, and returns them.
    fn fill(&mut self, ip: fn(u32) -> IpAddr) -> Vec<Handle> {
        let mut signed = Vec::new();
        loop {
            let handle = self.begin(Time::ZERO, ip);
            if self.sign(Time::ZERO).is_empty() {
                self.table.on_closed(handle);
                return signed;
            }
            signed.push(handle);
        }
    }

    fn send(&mut self, now: Time, handles: &[Handle], id: u64, payload: &[u8]) {
        for handle in handles {
            assert!(self.table.admit_fragment(now, *handle, id, payload));
        }
    }

    fn evicted(&mut self) -> Vec<Handle> {
        Vec::from_iter(std::iter::from_fn(|| self.table.take_evicted()))
    }
}

#[test]
fn new_handshake_displaces_the_oldest_of_a_larger_network() {
    let mut server = Server::default();
    let lone = server.begin(at(0), separate);
    let flood = Vec::from_iter(std::iter::from_fn(|| server.try_begin(at(1), same_site)));
    assert_eq!(server.evicted(), []);
    let late = server.begin(at(2), separate);
    assert_eq!(server.evicted(), flood[..1]);
    let first = &server.sign(at(2))[..3];
    assert!(server.table.bytes() <= TLS_HANDSHAKES_MEMORY);
    assert!(first.contains(&lone) && first.contains(&late));
    for handle in server.table.all() {
        server.table.on_closed(handle);
    }
    assert!(server.table.bytes() == 0 && server.table.starts.peek().is_none());
}

#[test]
fn empty_fragments_do_not_keep_the_table_full() {
    let mut server = Server::default();
    let flood = Vec::from_iter(std::iter::from_fn(|| server.try_begin(at(0), same_site)));
    server.send(at(15_000), &flood, 1, b"");
    assert_eq!(server.try_begin(at(15_999), same_site), None);
    assert!(server.try_begin(at(16_000), same_site).is_some());
}

#[test]
fn one_network_leaves_memory_for_others() {
    let mut server = Server::default();
    let own = server.fill(same_site);
    for (handle, index) in own.iter().flat_map(|it| (0..64).map(|index| (*it, index))) {
        (server.table).admit_fragment(at(0), handle, ENCRYPTED + index, b"new");
    }
    assert!(own.len() > 2_000 && server.fill(separate).len() > 100);
    assert_eq!(server.evicted(), []);
}

#[test]
fn silent_handshake_gives_way_after_its_grace() {
    let mut server = Server::default();
    let mut held = server.fill(separate);
    let silent = held.remove(5);
    server.send(at(1), &held, 0, b"hello");
    let late = server.begin(at(1), separate);
    assert_eq!(server.sign(at(7_999)), []);
    assert_eq!(server.sign(at(8_000)), [late]);
    assert_eq!(server.evicted(), [silent]);
}

#[test]
fn packets_without_new_bytes_keep_a_place_for_a_limited_time() {
    let mut server = Server::default();
    let held = server.fill(separate);
    let status = |acked| [&[0; 18][..], &[acked]].concat();
    for (id, payload) in [
        (0, &b"hello"[..]),
        (ENCRYPTED + 1, b""),
        (STATUS, &status(4)),
    ] {
        server.send(at(15_000), &held, id, payload);
    }
    server.send(at(15_000), &held[..1], ENCRYPTED + 1, b"new");
    server.send(at(15_000), &held[1..2], STATUS, &status(1));
    let late = server.begin(at(15_000), separate);
    assert_eq!(server.sign(at(15_999)), []);
    assert_eq!(server.sign(at(16_000)), [late]);
    assert_eq!(server.evicted(), [held[2]]);
}

#[test]
fn largest_network_gives_way_to_others_despite_its_progress() {
    let mut server = Server::default();
    let [own, others] = [same_site, separate].map(|it| server.fill(it));
    server.send(at(7_000), &[&own[..], &others].concat(), STATUS, &[1; 19]);
    server.begin(at(7_000), same_site);
    let late = server.begin(at(7_000), separate);
    assert_eq!(server.sign(at(7_999)), []);
    assert_eq!(server.sign(at(8_000)), [late]);
    assert!(own.starts_with(&server.evicted()));
}

#[test]
fn last_flights_that_exceed_the_memory_together_all_finish() {
    for ip in cases([separate, same_site]) {
        let mut server = Server::default();
        let mut unfinished = Vec::from_iter(server.fill(ip).into_iter().map(|it| (it, 0)));
        let table = &mut server.table;
        // The clients take turns, which leaves as many flights partial as is possible.
        for _ in 0..100 {
            unfinished.retain_mut(|(handle, index)| {
                *index +=
                    u64::from(table.admit_fragment(at(1), *handle, ENCRYPTED + *index, b"new"));
                assert!(table.bytes() <= TLS_HANDSHAKES_MEMORY);
                if *index == 8 {
                    table.on_opened(*handle);
                }
                *index < 8
            });
        }
        assert_eq!((unfinished.len(), server.evicted()), (0, vec![]));
    }
}

#[test]
fn refused_handshakes_are_bounded_and_take_no_fast_place() {
    let (mut table, network) = (Handshakes::default(), Network::of(separate(1)));
    let handles = (0..=REFUSED_MAX as u32).map(|index| Handle {
        index,
        generation: 0,
    });
    for handle in handles.clone() {
        table.insert(at(0), handle, network, true);
        table.on_refused(at(handle.index.into()), handle);
    }
    assert!(table.has_fast_room(network));
    assert_eq!(
        (table.take_evicted(), table.all().len()),
        (handles.min(), REFUSED_MAX)
    );
}

#[test]
fn unread_packets_get_as_much_time_as_signatures_and_no_more() {
    let mut server = Server::default();
    let [a, b, c, d] = [(); 4].map(|()| server.begin(at(0), separate));
    server.table.on_opened(b);
    let mut poll = |millis, has_unread| server.table.poll_start(at(millis), has_unread);
    assert_eq!(
        [0, 10, 19, 20, 30].map(|it| poll(it, true)),
        [Some(a), None, None, Some(c), None]
    );
    assert_eq!([31, 31].map(|it| poll(it, false)), [Some(d), None]);
}
