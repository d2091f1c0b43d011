use super::*;
use crate::fec::redundancy::sparse_cells;
use crate::limits::REPAIR_HISTORY_BYTES_MAX;
use crate::random::Random;
use crate::stream::Assembler;

const ROOM: usize = 1_440;

fn content(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 31 + at / 251) as u8).collect()
}

fn payloads(data: &[u8], loss: f64) -> Vec<Vec<u8>> {
    let parts = Vec::from_iter(data.chunks(1_000));
    SparseRepair::encode(&parts, sparse_cells(data.len(), ROOM, loss), ROOM).unwrap()
}

/// Returns a receive buffer that has the packets of `data` that are not lost, and whose reader has
/// read everything available.
fn stream_without(data: &[u8], mut is_lost: impl FnMut(usize) -> bool) -> Assembler {
    let mut stream = Assembler::new();
    stream.keep_history(REPAIR_HISTORY_BYTES_MAX);
    for (index, packet) in data.chunks(ROOM).enumerate().filter(|it| !is_lost(it.0)) {
        let at = Offset::ZERO.plus_len(index * ROOM);
        stream.insert(at, packet, Offset::MAX).unwrap();
    }
    stream.discard();
    stream
}

/// Passes the packets to a decoder one by one. Returns whether it restored the block, and checks
/// every byte that it returns.
fn restores(payloads: &[Vec<u8>], stream: &Assembler, data: &[u8]) -> bool {
    let mut decoder = SparseDecoder::default();
    let Some(restored) = payloads.iter().find_map(|it| {
        decoder.add(&SparseRepair::parse(0, it).unwrap());
        decoder.decode(stream)
    }) else {
        return false;
    };
    let gaps = stream.not_held(Offset::ZERO..Offset::ZERO.plus_len(data.len()));
    let bytes = |it: Range<Offset>| data[it.start.get() as usize..it.end.get() as usize].to_vec();
    assert!(gaps.map(|it| (it.start, bytes(it))).eq(restored));
    true
}

#[test]
fn random_losses_are_restored_at_every_size() {
    for (len, loss, trials, failures_max) in [
        (1_500, 0.05, 1_000, 3),
        (20_001, 0.02, 1_000, 4),
        (20_480, 0.1, 300, 2),
        (200_000, 0.05, 30, 0),
        (3_000_000, 0.03, 3, 0),
    ] {
        let data = content(len);
        let all = payloads(&data, loss);
        let fails = |seed: &u64| {
            let mut random = Random::new(*seed);
            let mut is_lost = || (random.next() as f64) < loss * u64::MAX as f64;
            let arrived = Vec::from_iter(all.iter().filter(|_| !is_lost()).cloned());
            !restores(&arrived, &stream_without(&data, |_| is_lost()), &data)
        };
        let seeds = Vec::from_iter((0..trials).filter(fails));
        assert!(seeds.len() <= failures_max, "{len} bytes, seeds {seeds:?}");
    }
}

#[test]
fn cells_may_arrive_in_any_order_and_twice() {
    let data = content(100_000);
    let mut all = Vec::from_iter(
        payloads(&data, 0.05)
            .iter()
            .flat_map(|it| [it.clone(), it.clone()]),
    );
    all.reverse();
    let stream = stream_without(&data, |it| it % 10 == 9);
    assert!(restores(&all, &stream, &data));
    assert!(!restores(&all[..12], &stream, &data));
}

#[test]
fn wrong_cell_never_becomes_data() {
    let data = content(20_000);
    let stream = stream_without(&data, |it| it == 3 || it == 9);
    let all = payloads(&data, 0.02);
    let mut refused = 0;
    for (packet, cell) in (0..3).flat_map(|packet| (0..22).map(move |cell| (packet, cell))) {
        let mut wrong = all.clone();
        wrong[packet][HEADER_BYTES + cell * SYMBOL_BYTES + 5] ^= 1;
        refused += usize::from(!restores(&wrong, &stream, &data));
    }
    // The other cells are not needed.
    assert!(refused >= 40, "{refused}");
}

#[test]
fn decoding_fails_after_receive_buffer_frees_consumed_data() {
    let data = content(20_000);
    let mut stream = stream_without(&data, |it| it == 13);
    assert!(restores(&payloads(&data, 0.05), &stream, &data));
    stream.shrink();
    assert!(!restores(&payloads(&data, 0.05), &stream, &data));
    assert_eq!(stream.memory(), 0);
}

/// These are the test vectors of `docs/spec/WIRE.md`.
#[test]
fn encoding_matches_the_specification() {
    let cells_of = |symbol, cells| {
        let (start, len, checksum, mut all) = (Offset::ZERO, REPAIR_BLOCK_BYTES_MAX, 0, Vec::new());
        Block {
            start,
            len,
            cells,
            checksum,
        }
        .visit_cells(symbol, |it| all.push(it));
        all
    };
    assert_eq!(cells_of(0, 1_000), [122, 292, 419, 673, 823]);
    assert_eq!(
        cells_of(500_000, CELLS_MAX),
        [3_363, 13_120, 33_054, 50_378, 61_235]
    );
    let data = Vec::from_iter((1..=1_000).map(|it| it as u8));
    let payloads = SparseRepair::encode(&[&data], 45, 1_440).unwrap();
    let header = [
        0, 45, 0xFF, 0xFE, 0, 22, 0, 0, 3, 0xE8, 0x44, 0xCB, 0x67, 0x00,
    ];
    assert_eq!(payloads[1][..HEADER_BYTES], header);
    let sums = Vec::from_iter(payloads.iter().map(|it| crc32fast::hash(it)));
    assert_eq!(sums, [0xB7E1_6C2B, 0xFC9B_0637, 0x591D_38C5]);
}

fn forged([cells, first]: [usize; 2], len: usize, bytes: usize) -> Vec<u8> {
    let rest = [&(len as u32).to_be_bytes()[..], &vec![0; 4 + bytes]].concat();
    format::join([cells as u16, SPARSE, first as u16], &rest)
}

#[test]
fn inconsistent_headers_are_refused() {
    let len = REPAIR_BLOCK_BYTES_MAX;
    assert!(SparseRepair::parse(0, &forged([CELLS_MAX, CELLS_MAX - 1], len, 64)).is_some());
    for (fields, len, bytes) in [
        ([10, 0], len + 1, 64),
        ([10, 0], 0, 64),
        ([4, 0], len, 64),
        ([10, 10], len, 64),
        ([10, 0], len, 63),
        ([10, 0], len, 0),
    ] {
        let payload = forged(fields, len, bytes);
        assert!(SparseRepair::parse(0, &payload).is_none(), "{fields:?}");
    }
}

#[test]
fn decoder_holds_only_what_has_arrived_for_the_newest_block() {
    let mut decoder = SparseDecoder::default();
    let mut add = |start, first| {
        let payload = forged([CELLS_MAX, first], REPAIR_BLOCK_BYTES_MAX, 22 * 64);
        decoder.add(&SparseRepair::parse(start, &payload).unwrap());
        decoder.memory()
    };
    let one = add(1, 0);
    assert!(one < 1_600);
    assert_eq!([add(1, 0), add(1, 21), add(0, 22)], [one; 3]);
    let most = (0..CELLS_MAX - 22).map(|first| add(1, first)).max();
    assert!(most < Some(4_500_000), "{most:?}");
    assert_eq!(add(2, 0), one);
}
