//! Compares the receiver with a model that keeps one flag per byte.

use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;
use crate::wire::Data;

const LEN: usize = 12_000;
const WINDOW: usize = 4_096;

#[derive(Clone, Copy, Debug)]
enum Op {
    /// A segment that starts `ahead - 500` bytes after the first missing one.
    Data {
        ahead: usize,
        len: usize,
        has_memory: bool,
    },
    Read(usize),
    Advertise(Option<u64>),
    Shutdown,
    Release,
    Reset,
    Evict,
}

fn op() -> impl Strategy<Value = Op> {
    let data = (0..900_usize, 1..2_500_usize, prop::bool::weighted(0.9));
    prop_oneof![
        20 => data.prop_map(|(ahead, len, has_memory)| Op::Data { ahead, len, has_memory }),
        15 => (1..5_000_usize).prop_map(Op::Read),
        15 => prop::option::of(0..LEN as u64).prop_map(Op::Advertise),
        1 => prop::sample::select(&[Op::Shutdown, Op::Release, Op::Reset, Op::Evict]),
    ]
}

fn content(from: usize, to: usize) -> Vec<u8> {
    (from..to).map(|it| (it % 251) as u8).collect()
}

struct Model {
    receiver: Receiver,
    arrived: Vec<bool>,
    read: usize,
    offered: u64,
    shut_at: Option<usize>,
    is_released: bool,
    has_failed: bool,
}

impl Model {
    fn in_order(&self) -> usize {
        self.arrived.iter().take_while(|it| **it).count()
    }

    fn apply(&mut self, op: Op) -> Wake {
        match op {
            Op::Read(len) => self.read(len),
            _ if self.has_failed => {}
            Op::Data {
                ahead,
                len,
                has_memory,
            } => {
                let from = (self.in_order() + ahead).saturating_sub(500).min(LEN - 1);
                return self.deliver(from, LEN.min(from + len), has_memory);
            }
            Op::Advertise(limit) => self.advertise(limit),
            Op::Shutdown => {
                self.shut_at.get_or_insert(self.in_order());
                return self.receiver.shutdown();
            }
            Op::Release => self.is_released = true,
            Op::Reset => {
                self.has_failed = true;
                return self.receiver.reset();
            }
            Op::Evict => {
                self.has_failed = true;
                return self.receiver.truncate(Truncation::Evicted);
            }
        }
        Wake::default()
    }

    fn deliver(&mut self, from: usize, to: usize, has_memory: bool) -> Wake {
        let data = Data {
            offset: Offset::new(from as u64),
            payload: &content(from, to),
            tracked: 0,
        };
        match self.receiver.on_data(&data, to == LEN, |_| has_memory) {
            Ok(received) => {
                assert_eq!(
                    received.has_new_bytes,
                    self.arrived[from..to].contains(&false)
                );
                assert!(self.receiver.unread() <= WINDOW);
                self.arrived[from..to].fill(true);
                match self.is_released && received.has_new_bytes {
                    true => self.receiver.abandon(),
                    false => received.wake,
                }
            }
            Err(refusal) => {
                assert_eq!(refusal, Refusal::NoRoom);
                assert!(
                    !has_memory || to as u64 > self.offered,
                    "offered space was refused"
                );
                Wake::default()
            }
        }
    }

    fn advertise(&mut self, limit: Option<u64>) {
        self.receiver.set_limit(limit.map(Offset::new));
        let sent = self.receiver.advertise(1_200, &Account::default());
        let (in_order, acked) = (self.in_order(), sent.ack_offset.get());
        assert_eq!(acked, in_order as u64 + u64::from(in_order == LEN));
        assert_eq!(sent.unread as usize, in_order - self.read);
        let edge = acked + u64::from(sent.window.get());
        assert!(limit.is_none_or(|limit| edge <= limit.max(acked)));
        self.offered = self.offered.max(edge);
    }

    fn read(&mut self, len: usize) {
        let (mut buf, was_readable) = (vec![0; len], self.receiver.is_readable());
        let result = self.receiver.read(&mut buf);
        assert_eq!(was_readable, result != Err(NoData::Blocked));
        match result {
            Ok(read) => {
                assert_eq!(
                    buf[..read],
                    content(self.read, self.in_order().min(self.read + len))
                );
                self.read += read;
            }
            Err(NoData::End) => assert!(self.read >= self.shut_at.unwrap_or(LEN), "a false end"),
            Err(NoData::Blocked) => assert!(self.read == self.in_order() && self.read < LEN),
            Err(NoData::Reset) => assert!(self.has_failed && self.in_order() < LEN),
            Err(NoData::Truncated(_)) => assert!(self.has_failed || self.is_released),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(64, 256)))]

    #[test]
    fn lost_data_never_reads_as_a_clean_end(ops in prop::collection::vec(op(), 1..150)) {
        let config = Config::default().with_receive_window(WINDOW as u32);
        let mut model = Model {
            receiver: Receiver::new(Time::ZERO, &config),
            arrived: vec![false; LEN],
            read: 0,
            offered: WINDOW as u64,
            shut_at: None,
            is_released: false,
            has_failed: false,
        };
        for op in ops {
            let was_readable = model.receiver.is_readable();
            let wake = model.apply(op);
            prop_assert!(wake.reader || was_readable || !model.receiver.is_readable(), "{op:?}");
        }
    }
}
