//! Checks that arbitrary repair packets (forward error correction) are safe to decode, and that
//! genuine ones recover the data that was sent.

#![no_main]

use aqueduct::sim::content;
use aqueduct::wire::Offset;
use aqueduct_proto::fuzzing::Assembler;
use aqueduct_proto::fuzzing::{Decoder, Encoder, Repair};

/// The fuzzer's input: the start and length of a forward error correction block, the packet size,
/// the lost packets as a bit set, and a forged repair packet.
type Input<'d> = (u16, u16, u16, u128, &'d [u8]);

libfuzzer_sys::fuzz_target!(|input: Input<'_>| {
    let (start, len, room, lost, forged) = input;
    let room = 500 + usize::from(room) % 9_000;
    let mut data = vec![0; usize::from(start) + usize::from(len)];
    content::fill(1, 0, &mut data);
    let mut losses = (0..).map(|bit| lost >> (bit % 128) & 1 == 1);
    let mut stream = Assembler::new();
    stream.keep_history(true);
    for (at, packet) in (0..).step_by(room).zip(data.chunks(room)) {
        if at + room <= start.into() || losses.next() == Some(false) {
            let at = Offset::ZERO.plus_len(at);
            stream.insert(at, packet, Offset::MAX).expect("it fits");
            stream.discard();
        }
    }

    if let Some(repair) = Repair::parse(start.into(), forged) {
        let mut decoder = Decoder::new(repair.block());
        decoder.add(&repair);
        assert!(decoder.memory() <= 33 << 10);
        if let Some(bytes) = decoder.decode(&stream) {
            assert_eq!(
                repair.block().start().plus_len(bytes.len()),
                repair.block().end()
            );
        }
    }

    let block = &data[start.into()..];
    let Some(mut encoder) = Encoder::new(Offset::new(start.into()), block.to_vec(), room, 0.1)
    else {
        return;
    };
    let mut decoder = Decoder::new(encoder.block());
    while let Some((header, rest)) = encoder.take(room) {
        let payload = [&header, rest].concat();
        let repair = Repair::parse(encoder.block().id(), &payload).expect("it is valid");
        if let Some(copy) = repair.copy() {
            return assert!(copy == block);
        }
        if losses.next() == Some(false) {
            decoder.add(&repair);
        }
    }
    let expected = decoder.is_ready(&stream).then_some(block);
    assert!(decoder.decode(&stream).as_deref() == expected);
});
