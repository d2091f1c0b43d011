//! Parses the frames of `aqueduct send`, the messages of `perf`, the requests of `tunnel`, and the
//! arguments, offers and key exchanges of `ssh`.

#![no_main]
#![allow(dead_code, reason = "only the parsers of these modules are used")]

#[path = "../../src/cli/ssh/arguments.rs"]
mod arguments;
#[path = "../../src/cli/transfer/digest.rs"]
mod digest;
#[path = "../../src/cli/ssh/session/key_exchange.rs"]
mod key_exchange;
#[path = "../../src/cli/ssh/offer.rs"]
mod offer;
#[path = "../../src/cli/perf/protocol.rs"]
mod perf;
#[path = "../../examples/support/sha256.rs"]
mod sha256;
#[path = "../../src/cli/transfer/protocol.rs"]
mod transfer;
#[path = "../../src/cli/tunnel/protocol.rs"]
mod tunnel;

use transfer::Frame;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut rest = bytes;
    while let Ok(frame) = Frame::read(&mut rest) {
        match &frame {
            Frame::Entry(entry) => assert!(entry.properties.mode <= 0o1777),
            Frame::Data { length } | Frame::Hole { length } => {
                assert!((1..=transfer::DATA_MAX).contains(length));
            }
            _ => {}
        }
        let mut again = Vec::new();
        frame.write(&mut again).expect("a vector takes it");
        assert_eq!(Frame::read(&mut &again[..]).ok(), Some(frame));
    }
    let framed = bytes
        .split_first_chunk()
        .and_then(|(header, rest)| rest.get(..tunnel::Request::body_len(*header)?));
    let body = framed.unwrap_or(bytes);
    if let Some(request) = tunnel::Request::decode(body) {
        assert_eq!(&request.encode()[tunnel::HEADER..], body);
        assert!(!request.name.prefix().contains(char::is_control));
    }
    let [mut whole, mut pieces] = [key_exchange::KeyExchange::default(); 2];
    let ends = bytes.chunks(3).filter(|it| pieces.ends_in(it)).count();
    assert_eq!(ends, usize::from(whole.ends_in(bytes)));
    let text = String::from_utf8_lossy(bytes);
    if let Some(offer) = offer::Offer::parse(&text) {
        assert_eq!(offer::Offer::parse(&offer.to_string()), Some(offer));
    }
    let words = Vec::from_iter(text.split(' ').map(Into::into));
    if let Some(parsed) = arguments::Arguments::parse(&words) {
        let host = vec!["--".into(), parsed.destination.clone()];
        let words = [parsed.options(|_| true), host, parsed.command.clone()].concat();
        assert_eq!(arguments::Arguments::parse(&words), Some(parsed));
    }
    let message = [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    if let Ok(request) = perf::Request::read(&mut &[&perf::PREFACE, &message[..]].concat()[..]) {
        assert!(request.load.is_none_or(|it| perf::TIMES.contains(&it.time)));
    }
    let _ = perf::read::<perf::Greeting>(&mut &message[..]);
    let _ = perf::read::<perf::Received>(&mut &message[..]);
    let _ = perf::read::<perf::Sent>(&mut &message[..]).map(|it| it.loss());
});
