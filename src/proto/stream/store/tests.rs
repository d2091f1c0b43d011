use aqueduct_testkit::tier;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::{LINKED_MIN, Store};

/// An operation on the store.
#[derive(Clone, Debug)]
enum Op {
    Copy(usize),
    Link(usize),
    Drop(usize),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        (0_usize..9_000).prop_map(Op::Copy),
        (1_usize..9_000).prop_map(Op::Link),
        (0_usize..20_000).prop_map(Op::Drop),
    ];
    vec(op, 1..60)
}

/// Returns test data in which each byte depends on its position.
fn bytes_of(from: usize, len: usize) -> Vec<u8> {
    (from..from + len)
        .map(|at| (at * 7 + at / 251).to_le_bytes()[0])
        .collect()
}

fn read(store: &Store, from: usize, to: usize) -> Vec<u8> {
    store.slices(from, to).collect::<Vec<_>>().concat()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(32, 256)))]

    #[test]
    fn store_matches_reference_model(ops in ops(), cuts in vec((0_usize..50_000, 0_usize..3_000), 8)) {
        let mut store = Store::default();
        let (mut first, mut end) = (0, 0);
        for op in ops {
            match op {
                Op::Copy(len) => {
                    store.copy(&bytes_of(end, len), store.ring_len() + len);
                    end += len;
                }
                Op::Link(len) => {
                    store.link(Bytes::from(bytes_of(end, len)));
                    end += len;
                }
                Op::Drop(len) => {
                    let len = len.min(end - first);
                    store.drop_front(len);
                    first += len;
                }
            }
            prop_assert_eq!(store.len(), end - first);
            for &(from, len) in &cuts {
                let from = from.min(end - first);
                let to = (from + len).min(end - first);
                prop_assert_eq!(read(&store, from, to), bytes_of(first + from, to - from));
            }
        }
        store.drop_front(end - first);
        prop_assert_eq!((store.len(), store.pinned(), store.ring_len()), (0, 0, 0));
    }
}

#[test]
fn shared_buffer_is_held_until_all_its_bytes_are_discarded() {
    let data = Bytes::from(bytes_of(0, 10_000));
    let mut store = Store::default();
    store.link(data.slice(..5_000));
    store.copy(b"between", 7);
    store.link(data.slice(5_000..));
    assert_eq!(store.pinned(), 10_000);
    store.drop_front(4_999);
    assert_eq!(store.pinned(), 10_000, "one byte is left");
    store.drop_front(1);
    assert_eq!(store.pinned(), 5_000);
    assert!(!data.is_unique());
    store.drop_front(5_007);
    assert_eq!(store.pinned(), 0);
    assert!(data.is_unique(), "the store released its reference");
}

#[test]
fn short_slices_are_copied() {
    assert!(!Store::links(LINKED_MIN - 1) && Store::links(LINKED_MIN));
}
