use aqueduct_testkit::tier;

use super::*;
use crate::wire::{PacketNumber, integrity};

fn secs(seconds: u64) -> Time {
    Time::from_millis(seconds * 1_000)
}

fn id(bits: u64) -> ConnectionId {
    ConnectionId::new(bits).expect("not 0")
}

fn last(three_pto: Duration) -> LastAck {
    LastAck {
        peer_cid: id(0xbeef),
        remote: "192.0.2.7:40000".parse().expect("an address"),
        largest: PacketNumber::new(5),
        ack_offset: Offset::new(100),
        all_read: true,
        next_number: PacketNumber::new(7),
        ack_number: u64::MAX,
        three_pto,
    }
}

fn table(max: usize) -> TimeWait {
    let mut table = TimeWait::new(&KeyedHasher::new([1; 16]), Duration::from_secs(60));
    table.max = max;
    table
}

const SHORT: Duration = Duration::from_millis(300);

#[test]
fn entry_and_key_fit_in_64_bytes() {
    assert!(size_of::<(ConnectionId, Entry)>() <= 64);
}

#[test]
fn ack_length_matches_its_constant() {
    let mut table = table(10);
    table.insert(secs(0), id(1), &last(SHORT));
    let mut room = [0xaa; ACK_BYTES];
    for _ in 0..2 {
        assert_eq!(table.write_ack(id(1), &mut room), Some(ACK_BYTES));
        assert!(integrity::is_intact(&room));
    }
    assert_eq!(table.write_ack(id(2), &mut room), None);
}

#[test]
fn full_table_evicts_oldest_entry() {
    let mut table = table(100);
    for count in 1..=1_000 {
        table.insert(secs(count), id(count), &last(SHORT));
        assert!(table.len() <= 100);
    }
    for count in 1..=1_000 {
        assert_eq!(
            table.contains(secs(1_000), id(count)),
            count > 940,
            "entry {count}"
        );
    }
    table.expire(secs(2_000));
    assert_eq!((table.len(), table.deadline()), (0, None));
}

#[test]
fn eviction_prefers_entries_older_than_three_ptos() {
    let mut table = table(3);
    // Only the first entry is still younger than three probe timeouts when the table overflows.
    table.insert(secs(0), id(1), &last(Duration::from_secs(50)));
    table.insert(secs(0), id(2), &last(SHORT));
    table.insert(secs(0), id(3), &last(SHORT));
    table.insert(secs(5), id(4), &last(SHORT));
    table.insert(secs(5), id(5), &last(SHORT));
    let there = [1, 2, 3, 4, 5].map(|bits| table.contains(secs(5), id(bits)));
    assert_eq!(there, [true, false, false, true, true]);
    // If all entries are younger than three probe timeouts, the oldest is evicted.
    let mut table = self::table(2);
    for bits in 1..=4 {
        table.insert(secs(bits), id(bits), &last(Duration::from_secs(50)));
    }
    let there = [1, 2, 3, 4].map(|bits| table.contains(secs(5), id(bits)));
    assert_eq!(there, [false, false, true, true]);
}

#[test]
fn table_stays_bounded_after_more_closes_than_it_holds() {
    let mut table = TimeWait::new(&KeyedHasher::new([1; 16]), Duration::from_secs(60));
    for count in 1..=tier(300_000, 1_000_000) {
        table.insert(Time::from_micros(count * 10), id(count), &last(SHORT));
    }
    assert_eq!(table.len(), TIME_WAIT_MAX);
    let queued: usize = table.due.values().map(Vec::len).sum();
    assert_eq!(
        queued, TIME_WAIT_MAX,
        "the queue holds what the table holds"
    );
    table.expire(secs(100));
    assert_eq!(table.len(), 0);
    assert!(table.capacity() < 100, "{}", table.capacity());
}

#[test]
fn repeated_fins_do_not_grow_expiry_queue() {
    let mut table = table(10);
    table.insert(secs(0), id(1), &last(SHORT));
    let late = LatePacket {
        from: "192.0.2.7".parse().expect("an address"),
        len: 32,
        fin: true,
    };
    for second in 0..1_000 {
        assert_eq!(table.on_late(secs(second), id(1), late), LateAction::Reply);
        table.expire(secs(second));
        assert_eq!(table.due.values().map(Vec::len).sum::<usize>(), 1);
        assert!(table.deadline() > Some(secs(second)));
    }
    assert!(table.contains(secs(1_058), id(1)));
    table.expire(secs(1_059));
    assert_eq!(table.len(), 0);
}

#[test]
fn closed_connection_ids_expire_in_order() {
    let mut spent = Spent::new(&KeyedHasher::new([1; 16]));
    for count in 1..=10_000 {
        spent.insert(Time::from_millis(count), id(count));
        spent.insert(Time::from_millis(count), id(count));
    }
    assert_eq!(spent.len(), 10_000);
    // The first ID expires at 60.001 s, which is rounded up to a whole second.
    assert_eq!(spent.deadline(), Some(secs(61)));
    spent.expire(Time::from_millis(60_000 + 5_000));
    assert_eq!(spent.len(), 5_000);
    assert!(!spent.contains(id(5_000)) && spent.contains(id(5_001)));
    spent.expire(secs(100));
    assert_eq!((spent.len(), spent.deadline()), (0, None));
    assert!(spent.capacity() < 200, "{}", spent.capacity());
}

#[test]
fn durations_round_up_to_whole_seconds() {
    assert_eq!(seconds_up(Duration::ZERO), 0);
    assert_eq!(seconds_up(Duration::from_nanos(1)), 1);
    assert_eq!(seconds_up(Duration::from_secs(1)), 1);
    assert_eq!(seconds_up(Duration::MAX), u32::MAX);
    assert_eq!(
        second(Time::MAX),
        u32::try_from(u64::MAX / 1_000_000_000).unwrap_or(u32::MAX)
    );
}
