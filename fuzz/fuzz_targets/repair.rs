//! Checks that arbitrary repair packets with the sparse code are safe to decode, and that only the
//! data that was sent is ever restored.

#![no_main]

use aqueduct::protocol::wire::Offset;
use aqueduct::sim::content;
use aqueduct_proto::fuzzing::{Assembler, SparseDecoder, SparseRepair};

/// The fuzzer's input: the start and length of a block, its cells, the packet size, the lost packets
/// as a bit set, a byte of the repair to corrupt, and forged repair packets.
type Input<'d> = (u16, u16, u16, u16, u128, Option<u16>, Vec<&'d [u8]>);

libfuzzer_sys::fuzz_target!(|input: Input<'_>| {
    let (start, len, cells, room, lost, corrupted, forged) = input;
    let room = 100 + usize::from(room) % 9_000;
    let mut data = vec![0; usize::from(start) + usize::from(len)];
    content::fill(1, 0, &mut data);
    let mut losses = (0..).map(|bit| lost >> (bit % 128) & 1 == 1);
    let mut stream = Assembler::new();
    stream.keep_history(data.len());
    for (at, packet) in (0..).step_by(room).zip(data.chunks(room)) {
        if at + room <= start.into() || losses.next() == Some(false) {
            let at = Offset::ZERO.plus_len(at);
            let _ = stream.insert(at, packet, Offset::MAX);
            stream.discard();
        }
    }

    let (mut decoder, mut received) = (SparseDecoder::default(), 0);
    for payload in forged {
        if let Some(repair) = SparseRepair::parse(start.into(), payload) {
            decoder.add(&repair);
            received += payload.len();
            assert!(decoder.memory() <= 3 * received);
            let block = decoder.range();
            for (at, bytes) in decoder.decode(&stream).unwrap_or_default() {
                assert!(block.start <= at && at.plus_len(bytes.len()) <= block.end);
            }
        }
    }

    let (block, cells) = (&data[start.into()..], usize::from(cells) % 1_500);
    let mut decoder = SparseDecoder::default();
    for mut payload in SparseRepair::encode(&[block], cells, room).unwrap_or_default() {
        // The first 14 bytes are the header.
        if let Some(byte) = corrupted.and_then(|it| payload.get_mut(14 + usize::from(it))) {
            *byte ^= 1;
        }
        if losses.next() == Some(false) {
            decoder.add(&SparseRepair::parse(start.into(), &payload).expect("it is valid"));
        }
        for (at, bytes) in decoder.decode(&stream).unwrap_or_default() {
            assert!(data[at.len_since(Offset::ZERO)..].starts_with(&bytes));
        }
    }
});
