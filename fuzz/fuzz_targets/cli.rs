//! Parses the frames of `aqueduct send` and the messages of `aqueduct perf`.

#![no_main]
#![allow(dead_code, reason = "only the parsers of these modules are used")]

#[path = "../../src/cli/transfer/digest.rs"]
mod digest;
#[path = "../../src/cli/perf/protocol.rs"]
mod perf;
#[path = "../../src/cli/transfer/protocol.rs"]
mod transfer;

use transfer::Frame;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut rest = bytes;
    while let Ok(frame) = Frame::read(&mut rest) {
        match &frame {
            Frame::Entry(entry) => assert!(entry.properties.mode <= 0o777),
            Frame::Data { length } | Frame::Hole { length } => {
                assert!((1..=transfer::DATA_MAX).contains(length));
            }
            _ => {}
        }
        let mut again = Vec::new();
        frame.write(&mut again).expect("a vector takes it");
        assert_eq!(Frame::read(&mut &again[..]).ok(), Some(frame));
    }
    let message = [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    if let Ok(request) = perf::Request::read(&mut &[&perf::PREFACE, &message[..]].concat()[..]) {
        assert!(request.load.is_none_or(|it| perf::TIMES.contains(&it.time)));
    }
    let _ = perf::read::<perf::Greeting>(&mut &message[..]);
    let _ = perf::read::<perf::Received>(&mut &message[..]);
    let _ = perf::read::<perf::Sent>(&mut &message[..]).map(|it| it.loss());
});
