//! Parses the frames and patterns of `aqueduct send`, the messages of `perf`, the requests of
//! `tunnel`, and the arguments, offers and key exchanges of `ssh`.

#![no_main]

use aqueduct_tools::transfer::protocol::{DATA_MAX, Frame};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut rest = bytes;
    while let Ok(frame) = Frame::read(&mut rest) {
        match &frame {
            Frame::Entry(entry) => assert!(entry.properties.mode <= 0o1777),
            Frame::Data { length } | Frame::Hole { length } => {
                assert!((1..=DATA_MAX).contains(length));
            }
            _ => {}
        }
        let mut again = Vec::new();
        frame.write(&mut again).expect("a vector takes it");
        assert_eq!(Frame::read(&mut &again[..]).ok(), Some(frame));
    }
    #[cfg(fuzzing)]
    aqueduct_cli::check_parsers(bytes);
});
