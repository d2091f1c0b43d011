//! Runs the sender between a writer that sleeps until it is woken, and a peer that keeps one flag
//! per byte.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::*;
use crate::stream::budget::Budget;
use crate::wire::AckFields;

const LEN: usize = 30_000;
const ROOM: usize = 1_200;
const BUDGET: usize = 16 << 20;
const PATH: SendConditions = SendConditions {
    capacity_min: 4_096,
    capacity_max: 16_384,
    mss: 1_232,
    cwnd: 3_000,
    in_flight: 0,
    pacing_rate: 0,
    is_local: false,
    is_over_tcp: false,
};

#[derive(Clone, Copy, Debug)]
enum Op {
    Write(usize),
    Send,
    Lose,
    Arrive,
    /// The peer's window, and whether it is short of buffer space.
    Ack(u32, bool),
    /// Whether other connections hold the whole budget.
    Pressure(bool),
    Timer,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => (1..6_000_usize).prop_map(Op::Write),
        8 => prop::sample::select(&[Op::Send, Op::Send, Op::Arrive, Op::Lose, Op::Timer]),
        2 => (0..8_000_u32, any::<bool>()).prop_map(|(window, short)| Op::Ack(window, short)),
        1 => any::<bool>().prop_map(Op::Pressure),
    ]
}

fn content(range: Range<usize>) -> Vec<u8> {
    range.map(|it| (it % 251) as u8).collect()
}

fn indices(range: &Range<Offset>) -> Range<usize> {
    range.start.get() as usize..range.end.get() as usize
}

struct Model {
    sender: Sender,
    account: Account,
    others: Account,
    budget: Arc<Budget>,
    written: usize,
    is_asleep: bool,
    offered: Offset,
    flight: VecDeque<(Range<Offset>, bool)>,
    /// The last flag is for the FIN.
    arrived: Vec<bool>,
}

impl Model {
    fn new(capacity: usize) -> Self {
        let budget = Arc::new(Budget::new(BUDGET));
        let mut sender = Sender::new(&Config::default().with_send_buffer(capacity));
        assert!(sender.open(Window::new(0)).writer);
        Model {
            sender,
            account: Account::with(budget.clone()),
            others: Account::with(budget.clone()),
            budget,
            written: 0,
            is_asleep: false,
            offered: Offset::ZERO,
            flight: VecDeque::new(),
            arrived: vec![false; LEN + 1],
        }
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Write(_) if self.is_asleep => {}
            Op::Write(_) if self.written == LEN => _ = self.sender.shutdown(),
            Op::Write(len) => {
                let data = content(self.written..LEN.min(self.written + len));
                let taken =
                    self.sender
                        .write(Source::Copied(&data), &mut self.account, || 0, || PATH);
                self.written += taken.unwrap_or(0);
                self.is_asleep = taken != Ok(data.len());
            }
            Op::Send => self.send(),
            Op::Lose => {
                if let Some((range, fin)) = self.flight.pop_front() {
                    self.sender.on_lost(range, fin);
                }
            }
            Op::Arrive => {
                if let Some((range, fin)) = self.flight.pop_back() {
                    self.arrived[indices(&range)].fill(true);
                    self.arrived[LEN] |= fin;
                }
            }
            Op::Ack(window, is_short) => self.ack(window, is_short),
            Op::Pressure(is_on) => self.others.trim(if is_on { BUDGET } else { 0 }),
            Op::Timer => self.is_asleep &= !self.sender.retry_memory().writer,
        }
        assert!(
            !(self.is_asleep && self.sender.is_writable(|| PATH)),
            "no wakeup after {op:?}"
        );
        assert!(self.written - self.sender.bytes_acked() as usize <= PATH.capacity_max);
    }

    fn send(&mut self) {
        let range = match self.sender.next(|| ROOM as u64) {
            Next::Lost => self.sender.take_lost(ROOM).unwrap(),
            Next::New => self.sender.take_new(ROOM).unwrap(),
            Next::Fin => self.sender.end()..self.sender.end(),
            Next::Blocked | Next::Nothing => return,
        };
        assert!(range.end <= self.offered, "data beyond the window");
        assert_eq!(
            self.sender.buffer().slices(range.clone()).concat(),
            content(indices(&range))
        );
        let fin = self.sender.owes_fin() && range.end == self.sender.end();
        self.sender.on_sent(fin);
        self.flight.push_back((range, fin));
    }

    fn ack(&mut self, window: u32, dropped: bool) {
        let in_order = self.arrived.iter().take_while(|it| **it).count();
        let fields = AckFields {
            delay: Duration::ZERO,
            dropped,
            ack_offset: Offset::new(in_order as u64),
            window: Window::new(window),
            unread: 0,
            ecn: None,
        };
        self.offered = self.offered.max(fields.ack_offset.plus(window.into()));
        self.sender.tune(&self.account, PATH);
        let effect = self.sender.on_cumulative(&fields, &self.account, || PATH);
        self.is_asleep &= !effect.wake.writer;
        assert_eq!(self.sender.bytes_acked() as usize, in_order.min(LEN));
        assert_eq!(self.sender.half() == SendHalf::FinAcked, in_order > LEN);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(16, 256)))]

    #[test]
    fn blocked_writer_is_woken_and_all_data_arrives(ops in prop::collection::vec(op(), 1..300)) {
        let mut model = Model::new(PATH.capacity_min);
        let round = [Op::Write(5_000), Op::Send, Op::Arrive, Op::Ack(8_000, false)];
        for op in [ops, vec![Op::Pressure(false), Op::Timer], round.repeat(100)].concat() {
            model.apply(op);
        }
        prop_assert_eq!(model.sender.half(), SendHalf::FinAcked);
    }
}

#[test]
fn capacity_follows_the_first_rule_that_applies() {
    let far = SendConditions {
        capacity_min: 512 << 10,
        capacity_max: 8 << 20,
        cwnd: 1 << 20,
        ..PATH
    };
    let Model {
        mut sender,
        account,
        mut others,
        budget,
        ..
    } = Model::new(far.capacity_min);
    let mut kib_after = |change: &dyn Fn(&mut Sender)| {
        change(&mut sender);
        sender.buffer().capacity() >> 10
    };
    let local = SendConditions {
        is_local: true,
        ..far
    };
    assert_eq!(kib_after(&|it| it.tune(&account, local)), 1_024);
    assert_eq!(kib_after(&|it| it.tune(&account, far)), 2_048);
    assert_eq!(kib_after(&|it| it.tune(&account, local)), 2_048);
    let tune_for_peer = |it: &mut Sender, is_short, path| {
        it.is_peer_short = is_short;
        it.tune(&account, path);
    };
    assert_eq!(kib_after(&|it| tune_for_peer(it, true, far)), 264);
    assert_eq!(kib_after(&Sender::wait_for_room), 264);
    assert_eq!(kib_after(&|it| _ = it.on_stalemate(&account, far)), 4_096);
    others.trim(BUDGET / 4 * 3);
    let mut third = Account::with(budget);
    third.trim(BUDGET / 8);
    assert_eq!(kib_after(&|it| it.tune(&account, far)), 264);
    let farther = SendConditions {
        cwnd: 4 << 20,
        ..far
    };
    let share = kib_after(&|it| tune_for_peer(it, false, farther));
    assert_eq!(share, 1_024, "what is left, since there are two holders");
    others.trim(BUDGET);
    assert_eq!(kib_after(&|it| it.tune(&account, far)), 64);
    assert_eq!(kib_after(&|it| _ = it.on_stalemate(&account, far)), 64);
    assert_eq!(kib_after(&|it| it.on_idle(&account, far)), 512);
}
