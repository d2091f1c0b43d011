use std::ops::Range;

use super::*;
use crate::limits::{REPAIR_BLOCK_BYTES_MAX, REPAIR_SYMBOLS_MAX};
use crate::stream::Assembler;
use crate::wire::Offset;

const ROOM: usize = 1_440;

fn content(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 31 + at / 251) as u8).collect()
}

fn payloads(data: &[u8], loss: f64) -> Vec<Vec<u8>> {
    let mut encoder = Encoder::new(Offset::ZERO, data.to_vec(), ROOM, loss).unwrap();
    std::iter::from_fn(|| {
        encoder
            .take(ROOM)
            .map(|(header, rest)| [&header, rest].concat())
    })
    .collect()
}

/// Returns a receive buffer that has received `data` except for the ranges in `lost`, and whose
/// reader has read everything available.
fn stream_without(data: &[u8], lost: &[Range<usize>]) -> Assembler {
    let mut stream = Assembler::new();
    stream.keep_history(true);
    for at in (0..data.len()).filter(|at| !lost.iter().any(|range| range.contains(at))) {
        stream
            .insert(Offset::ZERO.plus_len(at), &data[at..=at], Offset::MAX)
            .unwrap();
    }
    stream.discard();
    stream
}

fn decode(payloads: &[Vec<u8>], stream: &Assembler) -> Option<Vec<u8>> {
    let repairs = Vec::from_iter(payloads.iter().map(|it| Repair::parse(0, it).unwrap()));
    let mut decoder = Decoder::new(repairs[0].block());
    repairs.iter().for_each(|repair| decoder.add(repair));
    let decoded = decoder.decode(stream);
    assert_eq!(decoded.is_some(), decoder.is_ready(stream));
    decoded
}

#[test]
fn redundancy_grows_with_loss_and_block_size() {
    for (packets, loss, repairs) in [
        (1, 0.0, 0),
        (30, 0.0, 0),
        (1, 0.0005, 0),
        (1, 0.01, 1),
        (1, 0.05, 2),
        (1, 0.15, 3),
        (15, 0.16, 0),
        (15, 0.01, 2),
        (15, 0.05, 5),
    ] {
        assert_eq!(repair_packets(packets, loss), repairs, "{packets}, {loss}");
    }
}

#[test]
fn losses_within_redundancy_are_recovered_at_any_symbol_alignment() {
    for len in [20_000, 20_480, REPAIR_BLOCK_BYTES_MAX] {
        let data = content(len);
        let payloads = payloads(&data, 0.05);
        let planned = usize::from(repair_packets(len.div_ceil(ROOM) as u16, 0.05));
        for shift in [0, 1, 63, 64, 1_000] {
            let packet = |number: usize| shift + 2 * number * ROOM..shift + (2 * number + 1) * ROOM;
            let mut lost = Vec::from_iter((1..planned).map(packet));
            lost.push(len - ROOM..len);
            assert!(decode(&payloads, &stream_without(&data, &lost)) == Some(data.clone()));
            assert_eq!(decode(&payloads[2..], &stream_without(&data, &lost)), None);
        }
    }
}

#[test]
fn single_packet_block_is_sent_as_copies() {
    let data = content(200);
    let payloads = payloads(&data, 0.05);
    assert_eq!(
        payloads,
        vec![[&[0, 200, 0, 0, 0, 0], &data[..]].concat(); 2]
    );
    assert_eq!(
        Repair::parse(0, &payloads[0]).unwrap().copy(),
        Some(&data[..])
    );
}

#[test]
fn decoding_fails_after_receive_buffer_frees_consumed_data() {
    let data = content(20_000);
    let mut stream = stream_without(&data, std::slice::from_ref(&(19_000..20_000)));
    assert!(decode(&payloads(&data, 0.05), &stream) == Some(data.clone()));
    stream.shrink();
    assert_eq!(
        (decode(&payloads(&data, 0.05), &stream), stream.memory()),
        (None, 0)
    );
}

/// Another version of the coding library must not change what peers exchange.
#[test]
fn encoded_fec_payloads_match_known_checksums() {
    let sums = [1_500, 20_000].map(|len| crc32fast::hash(&payloads(&content(len), 0.05).concat()));
    assert_eq!(sums, [16_135_080, 3_212_432_864]);
}

#[test]
fn fec_header_validation_bounds_decoder_memory() {
    let parse = |fields: [usize; 3], data: usize| {
        let header = fields.map(|it| (it as u16).to_be_bytes()).concat();
        Repair::parse(0, &[header, vec![0; data]].concat()).map(|it| it.block())
    };
    let (len, symbols) = (REPAIR_BLOCK_BYTES_MAX, REPAIR_SYMBOLS_MAX);
    let largest = parse([len, symbols, symbols - 1], 64).unwrap();
    assert!(Decoder::new(largest).memory() <= 33 << 10);
    for (fields, data) in [
        ([len + 1, symbols, 0], 64),
        ([len, symbols + 1, 0], 64),
        ([len, symbols, symbols], 64),
        ([len, symbols, 0], 63),
        ([0, 1, 0], 64),
        ([10, 0, 0], 9),
        ([10, 0, 1], 10),
    ] {
        assert_eq!(parse(fields, data), None, "{fields:?}");
    }
}
