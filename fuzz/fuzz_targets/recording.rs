//! Parses the recordings and the lists of paths that the benchmarks replay.

#![no_main]

use linkem::list;
use linkem::recording::{Capacity, Delays, MAX_MS, Queue};

libfuzzer_sys::fuzz_target!(|input: (u32, &str)| {
    let (now, text) = (u64::from(input.0) * 1_000, input.1);
    if let Ok(capacity) = text.parse::<Capacity>() {
        let departure = Queue::default().admit(&capacity, now, 1_500, 3_000);
        assert!(departure >= Some(now));
    }
    if let Ok(delays) = text.parse::<Delays>() {
        assert!(delays.at(now) as f64 <= MAX_MS * 1e6);
    }
    for entry in list::parse(text, "traces".as_ref(), &[]).unwrap_or_default() {
        assert!(!entry.name.contains(char::is_control));
    }
});
