//! Splits an arbitrary TCP byte stream into packets, in reads of arbitrary sizes.

#![no_main]

use aqueduct::protocol::limits::TCP_PACKET_MAX;
use aqueduct::protocol::wire::framing::{self, Deframer, FramingError, PREFIX};
use aqueduct::protocol::wire::steering_byte;

fn decode(stream: &[u8], step: usize) -> (Vec<Vec<u8>>, Result<(), FramingError>) {
    let (mut deframer, mut packets) = (Deframer::default(), Vec::new());
    let result = stream.to_vec().chunks_mut(step).try_for_each(|read| {
        let result = deframer.feed(read, |packet| packets.push(packet.to_vec()));
        assert!(deframer.memory() <= 2 + TCP_PACKET_MAX);
        result
    });
    (packets, result)
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [step, matching, rest @ ..] = input else {
        return;
    };
    let stream = [&PREFIX[..PREFIX.len().min(usize::from(*matching))], rest].concat();
    let (packets, result) = decode(&stream, usize::from(*step) + 1);
    assert_eq!((packets.clone(), result), decode(&stream, usize::MAX));
    let steering = framing::first_steering_byte(&stream);
    if let Some(first) = packets.first() {
        assert_eq!(steering, Ok(Some(steering_byte(first).unwrap_or(0))));
        let mut encoded = PREFIX.to_vec();
        packets
            .iter()
            .for_each(|it| framing::encode(it, &mut encoded));
        assert!(stream.starts_with(&encoded));
    }
});
