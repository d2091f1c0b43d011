//! Decodes an arbitrary datagram, both unchanged and with the correct checksum that an attacker
//! would compute.

#![no_main]

use aqueduct::protocol::wire::{self, AckBlock, PacketNumber, integrity};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    read(bytes);
    if bytes.len() >= 32 {
        let mut repaired = bytes.to_vec();
        let sum = integrity::checksum(bytes);
        repaired[4..8].copy_from_slice(&sum.to_be_bytes());
        assert!(integrity::is_intact(&repaired));
        read(&repaired);
    }
});

fn read(datagram: &[u8]) {
    let _ = integrity::is_intact(datagram);
    let quoted = wire::quoted(datagram);
    let header = wire::peek(datagram);
    let packet = match wire::decode(datagram) {
        Ok(packet) => packet,
        Err(error) => {
            // The header peek may fail only with the same error as the full decode.
            assert!(header.is_ok() || header == Err(error));
            return;
        }
    };
    let header = header.expect("a decodable packet passes the header peek");
    assert_eq!((header.kind, header.dcid), (packet.kind(), packet.dcid));
    assert_eq!(quoted, Some((packet.kind(), packet.dcid, packet.pn)));
    if let Some(ack) = packet.ack {
        assert!(u64::from(ack.fields.unread) <= ack.fields.ack_offset.get());
        for largest_sent in [0, 1 << 20, 1 << 32, 1 << 40, u64::MAX] {
            walk(&ack, PacketNumber::new(largest_sent));
        }
    }
}

/// Checks that the ACK ranges are descending, non-empty and separated by gaps.
fn walk(ack: &AckBlock<'_>, largest_sent: PacketNumber) {
    let Ok(ranges) = ack.expand(largest_sent, PacketNumber::new(1)) else {
        return;
    };
    assert_eq!(ranges.largest().truncate(), ack.ack_pn());
    let mut above: Option<PacketNumber> = None;
    for range in ranges.iter() {
        assert!(range.start() <= range.end());
        assert!(above.is_none_or(|above| above.since(*range.end()) >= 2));
        above = Some(*range.start());
    }
}
