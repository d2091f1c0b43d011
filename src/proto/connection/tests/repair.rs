//! Tests forward error correction. The integration tests measure its effect.

use super::*;
use crate::fec::SlidingRepair;
use crate::fec::sparse::SparseRepair;
use crate::limits::REPAIR_DECODES_PER_SECOND;
use crate::wire::{Kind, PacketBuilder};

/// Returns a pair whose client has lost one of its twenty packets.
fn lossy_pair() -> Pair {
    let mut pair = Pair::open(Config::default());
    pair.client.buffers.fec.enable();
    pair.server().buffers.fec.enable();
    for number in 0..20 {
        if number == 10 {
            lose_data(&mut pair, 1);
        }
        pair.client.write(b"x").unwrap();
        pair.run_for(Duration::from_millis(100));
    }
    assert_eq!(pair.server().read(&mut [0; 100]), Ok(20));
    pair
}

fn lose_data(pair: &mut Pair, mut count: u32) {
    pair.filter = Box::new(move |_, to_server, packet| {
        let is_lost = to_server && packet.kind() == Kind::Data && count > 0;
        count -= u32::from(is_lost);
        !is_lost
    });
}

#[test]
fn fec_recovers_lost_tail_within_one_rtt() {
    let mut pair = lossy_pair();
    lose_data(&mut pair, 1);
    pair.client.write(b"the end").unwrap();
    pair.client.shutdown_write();
    pair.run_for(ONE_WAY * 3 / 2);
    let (now, mut buffer) = (pair.now, [0; 7]);
    assert_eq!(pair.server().read(&mut buffer), Ok(7));
    assert_eq!(&buffer, b"the end");
    assert_eq!(pair.server().read(&mut buffer), Ok(0));
    let info = pair.server().info(now);
    assert_eq!((info.losses_recovered, info.datagrams_received), (1, 0));
}

#[test]
fn fec_packet_flood_costs_bounded_memory_and_cpu() {
    assert_flood_is_bounded(|_| SparseRepair::encode(&[&[1; 64]], 5, 400).unwrap().remove(0));
    assert_flood_is_bounded(|start| {
        SlidingRepair::encode(start, &[1; 16], 48, 0)
            .unwrap()
            .payload()
    });
}

#[test]
fn cells_that_restore_nothing_take_at_most_the_receive_window() {
    let mut pair = lossy_pair();
    let mut number = pair.client.recovery.next_number();
    let (start, mut most) = (pair.server().buffers.receiver.rcv_nxt(), 0);
    let mut payloads = SparseRepair::encode(&[&[1; 100_000]], 20_000, 1_000).unwrap();
    for payload in &mut payloads {
        // The block claims nearly the whole window, so these cells never suffice.
        payload[6..10].copy_from_slice(&262_000_u32.to_be_bytes());
        let mut buffer = [0; 1_200];
        let mut packet = PacketBuilder::new(&mut buffer, Kind::Dgram, Some(cid(22)), number);
        packet.offset(start.get() | 1 << 63);
        packet.payload(payload);
        let len = packet.finish();
        pair.deliver(true, &buffer[..len]);
        number = number.next();
        most = most.max(pair.server().memory());
    }
    assert!((200 << 10..300 << 10).contains(&most), "{most}");
    assert_eq!(pair.server().buffers.fec.recovered(), 0);
}

/// Sends 2,000 packets in a second, each of which could restore the next bytes.
fn assert_flood_is_bounded(payload: fn(Offset) -> Vec<u8>) {
    let mut pair = lossy_pair();
    let mut number = pair.client.recovery.next_number();
    for _ in 0..2_000 {
        pair.now += Duration::from_micros(500);
        let start = pair.server().buffers.receiver.rcv_nxt();
        let mut buffer = [0; 512];
        let mut packet = PacketBuilder::new(&mut buffer, Kind::Dgram, Some(cid(22)), number);
        packet.offset(start.get() | 1 << 63);
        packet.payload(&payload(start));
        let len = packet.finish();
        pair.deliver(true, &buffer[..len]);
        number = number.next();
        let _ = pair.server().read(&mut [0; 128]);
        assert!(pair.server().memory() < 100 << 10);
    }
    let (decoded, limit) = (
        pair.server().buffers.fec.recovered(),
        u64::from(REPAIR_DECODES_PER_SECOND),
    );
    assert!((limit..=limit + 11).contains(&decoded), "{decoded}");
}

#[test]
fn receiver_of_symbols_is_packed_only_after_a_pause() {
    let mut pair = lossy_pair();
    for _ in 0..3 {
        pair.client.write(&[1; 100]).unwrap();
        pair.run_for(ONE_WAY / 2);
    }
    pair.run_for(ONE_WAY * 10);
    assert_eq!(pair.server().read(&mut [0; 400]), Ok(300));
    pair.run_for(ONE_WAY * 10);
    assert_eq!(pair.server().idle_since(), None);
    pair.run_for(Duration::from_secs(5));
    assert!(pair.server().idle_since().is_some());
}
