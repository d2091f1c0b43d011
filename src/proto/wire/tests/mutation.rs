use aqueduct_testkit::tier;

use super::samples::{canonical, number};
use crate::wire::*;

/// Recomputes the checksum, as an attacker would.
fn repair(datagram: &mut [u8]) {
    if datagram.len() >= 32 {
        let sum = integrity::checksum(datagram);
        datagram[4..8].copy_from_slice(&sum.to_be_bytes());
    }
}

/// Runs every decoder on the datagram. None may panic, whatever the input.
fn exercise(datagram: &[u8]) {
    let peeked = peek(datagram);
    let _ = quoted(datagram);
    let Ok(packet) = decode(datagram) else {
        return assert_eq!(decode_data(datagram), None);
    };
    let has_options = datagram[1] & 0x20 != 0;
    let plain_data = Some(&packet).filter(|it| it.kind() == Kind::Data && !has_options);
    assert_eq!(decode_data(datagram).as_ref(), plain_data);
    let peeked = peeked.expect("a decodable packet has a valid header");
    assert_eq!((peeked.kind, peeked.dcid), (packet.kind(), packet.dcid));
    let Some(ack) = packet.ack else { return };
    for sent in [0, 1_500, 2_500, 1 << 32, 1 << 40, u64::MAX] {
        let Ok(ranges) = ack.expand(number(sent), number(1)) else {
            continue;
        };
        let mut above = None;
        for range in ranges.iter() {
            assert!(range.start() <= range.end());
            let gap = above.map_or(1, |above: PacketNumber| above.since(range.end().next()));
            assert!(gap > 0, "ranges do not touch");
            above = Some(*range.start());
        }
    }
}

#[test]
fn single_byte_corruption_is_detected_without_panic() {
    let mut cases = 0;
    for (name, mut datagram) in canonical() {
        assert!(integrity::is_intact(&datagram), "{name}");
        decode_or_versions(name, &datagram);
        for at in 0..datagram.len() {
            let original = datagram[at];
            for flip in 1..=u8::MAX {
                datagram[at] = original ^ flip;
                assert!(
                    !integrity::is_intact(&datagram),
                    "{name}: byte {at} ^ {flip:#04x}"
                );
                if tier(flip.is_power_of_two() || flip == u8::MAX, true) {
                    exercise(&datagram);
                    let mut repaired = datagram.clone();
                    repair(&mut repaired);
                    exercise(&repaired);
                }
                cases += 1;
            }
            datagram[at] = original;
        }
    }
    println!("{cases} mutations of one byte");
    assert!(cases > 200_000);
}

/// Asserts that a sample decodes. The VERSIONS sample is exempt, because it echoes the unsupported
/// version 2.
fn decode_or_versions(name: &str, datagram: &[u8]) {
    match decode(datagram) {
        Ok(_) => {}
        Err(error) => assert_eq!((error, name), (DecodeError::Version(2), "VERSIONS")),
    }
}

#[test]
fn truncated_datagrams_are_rejected() {
    let mut cases = 0;
    for (name, datagram) in canonical() {
        let contents = usize::from(datagram[20]) * 4
            + usize::from(u16::from_be_bytes([datagram[2], datagram[3]]));
        for len in 0..datagram.len() {
            let mut cut = datagram[..len].to_vec();
            assert!(!integrity::is_intact(&cut), "{name}: cut to {len}");
            exercise(&cut);
            repair(&mut cut);
            exercise(&cut);
            // A truncated packet decodes only if nothing but padding is missing. A SYN does not
            // decode without its padding.
            let is_whole = len >= contents && name != "VERSIONS" && !name.starts_with("SYN");
            assert_eq!(decode(&cut).is_ok(), is_whole, "{name}: cut to {len}");
            cases += 1;
        }
    }
    println!("{cases} truncations");
}

#[test]
fn two_bit_header_errors_are_detected() {
    for (name, mut datagram) in canonical() {
        let bits = datagram.len().min(60) * 8;
        for first in 0..bits {
            datagram[first / 8] ^= 1 << (first % 8);
            for second in first + 1..bits {
                datagram[second / 8] ^= 1 << (second % 8);
                assert!(
                    !integrity::is_intact(&datagram),
                    "{name}: bits {first} and {second}"
                );
                datagram[second / 8] ^= 1 << (second % 8);
            }
            datagram[first / 8] ^= 1 << (first % 8);
        }
    }
}
