//! Tests of zero-copy receive, through the assembler's API.

use std::sync::Arc;

use aqueduct_testkit::tier;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::{LENT_MIN, PART_MIN};
use crate::limits::{CHUNK_BYTES, GAPS_MAX, SLAB_BYTES};
use crate::stream::Assembler;
use crate::wire::{Offset, Slab};

const HEADER: usize = 32;
const WINDOW: usize = 300_000;

fn offset(bytes: usize) -> Offset {
    Offset::ZERO.plus_len(bytes)
}

/// Returns the test stream's byte at offset `at`.
fn byte(at: usize) -> u8 {
    u8::try_from((at * 31 + at / 251) % 251).unwrap()
}

fn pattern(at: usize, len: usize) -> Vec<u8> {
    (at..at + len).map(byte).collect()
}

/// Lets `Bytes` own a slab.
struct Owner(Arc<Slab>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}

fn share(slab: Arc<Slab>) -> Bytes {
    Bytes::from_owner(Owner(slab))
}

/// An assembler, and every slab that was passed to it.
#[derive(Default)]
struct Harness {
    assembler: Assembler,
    slabs: Vec<Arc<Slab>>,
    read: usize,
    lent: Vec<(usize, Bytes)>,
}

impl Harness {
    /// Receives one batch of up to `count` datagrams with `len` payload bytes each, from offset
    /// `at`.
    fn receive_batch(&mut self, mut at: usize, len: usize, count: usize) {
        let mut slab = Slab::new();
        let stride = HEADER + len;
        let count = count.min(SLAB_BYTES / stride);
        for (index, room) in slab.space().chunks_mut(stride).take(count).enumerate() {
            room[HEADER..].copy_from_slice(&pattern(at + index * len, len));
        }
        let slab = Arc::new(slab);
        self.assembler.begin_receive_batch(&slab, SLAB_BYTES);
        for datagram in (*slab).as_ref().chunks(stride).take(count) {
            let limit = offset(self.read + WINDOW);
            // A segment may be rejected for exceeding the window or the gap limit.
            let _refused = self
                .assembler
                .insert(offset(at), &datagram[HEADER..], limit);
            self.assembler.invariants();
            at += len;
        }
        self.assembler.end_receive_batch();
        self.slabs.push(slab);
    }

    fn insert(&mut self, at: usize, len: usize) {
        let limit = offset(self.read + WINDOW);
        let _refused = self.assembler.insert(offset(at), &pattern(at, len), limit);
    }

    fn take(&mut self, bytes: &[u8]) {
        assert!(bytes == pattern(self.read, bytes.len()), "wrong data");
        self.read += bytes.len();
        assert_eq!(self.assembler.read_offset(), offset(self.read));
    }

    fn read(&mut self, max: usize) -> usize {
        let mut buf = vec![0; max];
        let len = self.assembler.peek(&mut buf);
        assert!(buf[..len] == pattern(self.read, len), "wrong data");
        buf.fill(0);
        assert_eq!(self.assembler.read(&mut buf), len);
        self.take(&buf[..len]);
        len
    }

    fn read_bytes(&mut self, max: usize) -> usize {
        let bytes = self.assembler.read_bytes(max);
        self.take(&bytes);
        bytes.len()
    }

    fn lend(&mut self, max: usize) -> Option<usize> {
        let at = self.read;
        let bytes = self.assembler.lend(max, share)?;
        assert!(LENT_MIN <= bytes.len() && bytes.len() <= max);
        self.take(&bytes);
        let len = bytes.len();
        self.lent.push((at, bytes));
        Some(len)
    }

    /// Returns the number of slabs that the assembler or a returned slice still references.
    fn kept(&self) -> usize {
        let kept = |slab: &&Arc<Slab>| Arc::strong_count(slab) > 1;
        self.slabs.iter().filter(kept).count()
    }

    fn check(&self) {
        self.assembler.invariants();
        // The bound is twice the window in slabs, one window in chunks, and the bookkeeping.
        let counts =
            16 * GAPS_MAX + 16 * (WINDOW / CHUNK_BYTES + 2) + 48 * (WINDOW / PART_MIN + 128);
        let most = 3 * WINDOW + SLAB_BYTES + 2 * CHUNK_BYTES + counts;
        let memory = self.assembler.memory();
        assert!(memory <= most, "{memory} bytes");
        for (at, bytes) in &self.lent {
            assert!(**bytes == pattern(*at, bytes.len()), "lent bytes changed");
        }
    }
}

#[test]
fn in_order_data_keeps_receive_buffer_alive_until_read() {
    let mut harness = Harness::default();
    harness.receive_batch(0, 1_400, 44);
    assert_eq!(harness.kept(), 1);
    let memory = harness.assembler.memory();
    assert!(
        memory < SLAB_BYTES + CHUNK_BYTES,
        "no chunk is held: {memory}"
    );
    assert_eq!(harness.read(44 * 1_400 - 1), 44 * 1_400 - 1);
    assert_eq!(harness.kept(), 1);
    assert_eq!(harness.read(10), 1);
    assert_eq!(harness.kept(), 0);
    harness.assembler.shrink();
    assert_eq!(harness.assembler.memory(), 0);
}

#[test]
fn large_segment_is_returned_without_copying() {
    let mut harness = Harness::default();
    harness.insert(0, 5);
    harness.receive_batch(5, 16_000, 4);
    assert_eq!(
        harness.assembler.lend(usize::MAX, share),
        None,
        "five bytes are copied"
    );
    assert_eq!(
        harness.read_bytes(usize::MAX),
        5,
        "the read stops before the slab data"
    );
    assert_eq!(harness.assembler.lend(LENT_MIN - 1, share), None);
    assert_eq!(harness.lend(10_000), Some(10_000));
    assert_eq!(harness.lend(usize::MAX), None, "the rest is too small");
    assert_eq!(harness.read_bytes(usize::MAX), 6_000);
    for _ in 0..3 {
        assert_eq!(harness.lend(usize::MAX), Some(16_000));
    }
    assert_eq!((harness.assembler.unread(), harness.kept()), (0, 1));
    harness.check();
    harness.lent.clear();
    assert_eq!(harness.kept(), 0);
}

#[test]
fn sparsely_used_slab_is_not_retained() {
    let mut harness = Harness::default();
    // Only a few datagrams of this batch belong to the stream.
    harness.receive_batch(0, 1_400, 5);
    assert_eq!(harness.kept(), 0);
    assert!(harness.assembler.memory() <= 7_000 + 2 * CHUNK_BYTES + 4_096);
    // Small segments are copied however many there are.
    harness.receive_batch(7_000, PART_MIN - 1, 120);
    assert_eq!(harness.kept(), 0);
    // A batch of duplicates has no data to retain.
    harness.receive_batch(7_000, PART_MIN - 1, 120);
    assert_eq!(harness.kept(), 0);
    while harness.read(10_000) > 0 {}
    harness.check();
}

#[test]
fn out_of_order_data_is_copied() {
    let mut harness = Harness::default();
    harness.receive_batch(1, 16_000, 4);
    assert_eq!(harness.kept(), 0);
    harness.insert(0, 1);
    assert_eq!(harness.read(SLAB_BYTES), 1 + 4 * 16_000);
}

#[test]
fn discarding_data_releases_slabs() {
    let mut harness = Harness::default();
    harness.receive_batch(0, 16_000, 4);
    harness.receive_batch(64_000, 16_000, 4);
    assert_eq!(harness.kept(), 2);
    assert_eq!(harness.assembler.discard(), 128_000);
    assert_eq!(harness.kept(), 0);
    harness.read = 128_000;
    harness.receive_batch(128_000, 16_000, 4);
    harness.assembler.clear();
    assert_eq!(harness.kept(), 0);
    assert!(harness.assembler.memory() < 1_000);
}

#[derive(Clone, Debug)]
enum Op {
    /// Receives a batch that starts `at` bytes after `rcv_nxt - 2,000`.
    Batch {
        at: usize,
        len: usize,
        count: usize,
    },
    Insert {
        at: usize,
        len: usize,
    },
    Read(usize),
    ReadBytes(usize),
    Lend(usize),
    DropLent,
    Discard,
    Shrink,
}

fn op() -> impl Strategy<Value = Op> {
    let len = prop_oneof![300..1_500_usize, 8_000..17_000_usize];
    let at = prop_oneof![6 => Just(2_000_usize), 1 => 0..6_000_usize];
    prop_oneof![
        8 => (at, len, 1..64_usize).prop_map(|(at, len, count)| Op::Batch { at, len, count }),
        4 => (0..6_000_usize, 0..3_000_usize).prop_map(|(at, len)| Op::Insert { at, len }),
        2 => (0..80_000_usize).prop_map(Op::Read),
        2 => (0..80_000_usize).prop_map(Op::ReadBytes),
        4 => (0..80_000_usize).prop_map(Op::Lend),
        1 => Just(Op::DropLent),
        1 => Just(Op::Discard),
        1 => Just(Op::Shrink),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(16, 128)))]

    #[test]
    fn mixed_copied_and_pinned_data_reads_correctly(ops in vec(op(), 1..60)) {
        let mut harness = Harness::default();
        for op in ops {
            let rcv_nxt = harness.assembler.rcv_nxt().len_since(Offset::ZERO);
            let position = |at: usize| (rcv_nxt + at).saturating_sub(2_000);
            match op {
                Op::Batch { at, len, count } => harness.receive_batch(position(at), len, count),
                Op::Insert { at, len } => harness.insert(position(at), len),
                Op::Read(max) => { harness.read(max); }
                Op::ReadBytes(max) => { harness.read_bytes(max); }
                Op::Lend(max) => { harness.lend(max); }
                Op::DropLent => harness.lent.clear(),
                Op::Discard => harness.read += harness.assembler.discard(),
                Op::Shrink => harness.assembler.shrink(),
            }
            harness.check();
        }
        while harness.read(10_000) > 0 {}
        harness.lent.clear();
        harness.check();
        prop_assert!(harness.kept() == 0, "all was read, and slabs are kept");
    }
}
