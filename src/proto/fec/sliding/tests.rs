use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::stream::Assembler;

fn at(offset: usize) -> Offset {
    Offset::ZERO.plus_len(offset)
}

fn content(range: Range<usize>) -> Vec<u8> {
    range.map(|at| (at * 31 + at / 251) as u8).collect()
}

/// Returns a packet as its receiver parses it.
fn repair(window: Range<usize>, gap: usize) -> SlidingRepair {
    let sent = SlidingRepair::encode(at(window.start), &content(window.clone()), gap, 1).unwrap();
    SlidingRepair::parse(window.start as u64 | MARK, &sent.payload()).unwrap()
}

#[derive(Default)]
struct Receiver {
    stream: Assembler,
    decoder: SlidingDecoder,
}

impl Receiver {
    fn on_data(&mut self, range: Range<usize>) {
        self.stream.keep_history(1 << 20);
        self.stream
            .insert(at(range.start), &content(range), Offset::MAX)
            .unwrap();
        self.stream.discard();
    }

    /// Returns whether the packet restored anything, and checks every byte of that.
    fn on_repair(&mut self, repair: SlidingRepair) -> bool {
        self.decoder.add(repair);
        self.decoder.forget_complete(&self.stream);
        let Some((start, bytes)) = self.decoder.decode(&self.stream) else {
            return false;
        };
        let range = start.get() as usize..start.get() as usize + bytes.len();
        assert!(bytes == content(range.clone()), "{range:?}");
        self.on_data(range);
        true
    }
}

#[test]
fn payloads_match_the_vectors_of_the_specification() {
    let page = include_str!("../../../../docs/spec/WIRE.md");
    for (start, len, gap, key) in [(5, 20, 16, 1), ((1 << 32) + 1_001, 300, 32, 258)] {
        let data = Vec::from_iter((1..=len).map(|it: u16| it as u8));
        let payload = SlidingRepair::encode(Offset::new(start), &data, gap, key)
            .unwrap()
            .payload();
        let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|it| format!("{it:02x}")));
        let (header, symbols) = payload.split_at(HEADER_BYTES);
        let symbols = Vec::from_iter(symbols.chunks(ROW_BYTES).map(hex)).join(" ");
        let row = format!("| {start} | {len} | {key} | `{} {symbols}` |", hex(header));
        assert!(page.contains(&row), "{row}");
    }
}

/// As many random equations as unknowns are dependent once in 255 times.
#[test]
fn symbols_restore_as_many_bytes_at_any_alignment() {
    let is_restored = |start: &usize| {
        let mut receiver = Receiver::default();
        receiver.on_data(0..*start);
        receiver.on_data(start + 48..start + 100);
        receiver.on_repair(repair(start / 2..start + 100, 48))
    };
    assert!((0..200).filter(is_restored).count() >= 195);
}

#[test]
fn symbols_of_later_messages_restore_a_burst_together() {
    let mut receiver = Receiver::default();
    receiver.on_data(0..100);
    let restored = [400, 500, 600].map(|start| {
        receiver.on_data(start..start + 100);
        receiver.on_repair(repair(0..start + 100, 100))
    });
    assert_eq!(
        (restored, receiver.stream.rcv_nxt()),
        ([false, false, true], at(700))
    );
}

#[test]
fn freed_bytes_count_as_unknown() {
    let mut receiver = Receiver::default();
    receiver.on_data(0..100);
    receiver.stream.shrink();
    assert!(!receiver.on_repair(repair(0..200, 100)));
    receiver.on_data(200..300);
    assert!(receiver.on_repair(repair(0..300, 100)));
}

#[test]
fn full_sliding_decoder_stays_small_and_takes_new_packets() {
    let mut receiver = Receiver::default();
    for gap in [1, 64, SYMBOL_BYTES_MAX] {
        for start in 0..200 {
            let useless = SlidingRepair::zeroed(at(start), WINDOW_BYTES_MAX, gap, 0).unwrap();
            assert!(!receiver.on_repair(useless));
            assert!(receiver.decoder.memory() <= 4 << 10);
        }
    }
    receiver.on_data(0..4_400);
    assert!(receiver.on_repair(repair(4_000..4_450, 64)));
}

#[test]
fn too_many_gaps_in_one_column_restore_nothing() {
    let mut receiver = Receiver::default();
    (0..100).for_each(|row| receiver.on_data(16 * row + 1..16 * row + 16));
    assert!(!receiver.on_repair(repair(0..1_600, 128)));
}

#[test]
fn inconsistent_sliding_packets_are_refused() {
    let is_valid = |(len, selector, data)| {
        let header = [len, selector, 0].map(u16::to_be_bytes).concat();
        SlidingRepair::parse(u64::MAX, &[header, vec![0; data]].concat()).is_some()
    };
    assert!(is_valid((4_096, SLIDING, 512)) && !is_valid((100, 513, 16)));
    for (len, data) in [(0, 16), (4_097, 16), (100, 0), (100, 17), (100, 528)] {
        assert!(!is_valid((len, SLIDING, data)), "{len}, {data}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(aqueduct_testkit::tier(48, 4_000)))]

    /// Each message and its repair arrive once after each of their delays, which may be none.
    #[test]
    fn loss_reordering_and_duplication_never_restore_a_wrong_byte(
        messages in vec((1..120_usize, 0..500_usize, [vec(0..4_usize, 0..3), vec(0..4_usize, 0..3)]), 1..24),
    ) {
        let (mut end, mut events) = (0, Vec::new());
        for (time, (len, earlier, [data, repairs])) in messages.into_iter().enumerate() {
            end += len;
            let packet = repair((end - len).saturating_sub(earlier)..end, len);
            events.extend(data.iter().map(|it| (time + it, Ok(end - len..end))));
            events.extend(repairs.iter().map(|it| (time + it, Err(packet.clone()))));
            // The retransmission.
            events.push((time + 8, Ok(end - len..end)));
        }
        events.sort_by_key(|it| it.0);
        let mut receiver = Receiver::default();
        for (_, event) in events {
            match event {
                Ok(range) => receiver.on_data(range),
                Err(packet) => _ = receiver.on_repair(packet),
            }
        }
        assert_eq!(receiver.stream.rcv_nxt(), at(end));
    }
}
