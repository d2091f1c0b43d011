use aqueduct_testkit::tier;
use proptest::prelude::*;

use super::{RecvCredit, SendCredit};
use crate::wire::{Offset, Window};

#[test]
fn shrinking_window_does_not_retract_right_edge() {
    let mut credit = SendCredit::new(Window::new(100));
    assert!(!credit.update(Offset::new(10), Window::new(20)));
    assert!(
        !credit.update(Offset::new(90), Window::new(10)),
        "the same edge"
    );
    assert!(!credit.update(Offset::new(50), Window::new(0)));
    assert_eq!(credit.limit(), Offset::new(100));
    assert!(credit.update(Offset::new(91), Window::new(10)));
    assert_eq!(credit.limit(), Offset::new(101));
    assert_eq!(credit.largest_window(), 100);
}

#[test]
fn right_edge_saturates_at_maximum_offset() {
    let mut credit = SendCredit::new(Window::new(u32::MAX));
    assert!(credit.update(Offset::MAX, Window::new(u32::MAX)));
    assert_eq!(credit.limit(), Offset::MAX);
    assert!(!credit.update(Offset::ZERO, Window::new(0)));
}

#[test]
fn sender_avoids_silly_window_syndrome() {
    let credit = SendCredit::new(Window::new(10_000));
    let is_worth =
        |room: u64, unsent| credit.is_worth_sending(Offset::new(10_000 - room), unsent, 1_400);
    assert!(is_worth(1_400, 1 << 20), "a whole packet");
    assert!(
        !is_worth(1_399, 1 << 20),
        "less than a packet, with more data queued"
    );
    assert!(is_worth(3, 3), "all queued data fits, so no Nagle delay");
    assert!(!is_worth(2, 3));
    assert!(!is_worth(1_400, 0), "no data is queued");
    assert!(!is_worth(0, 1), "the window is closed");
}

#[test]
fn short_segment_is_sent_if_it_fills_half_the_window() {
    let mut credit = SendCredit::new(Window::new(1_000));
    assert!(credit.is_worth_sending(Offset::new(500), 5_000, 1_400));
    assert!(!credit.is_worth_sending(Offset::new(501), 5_000, 1_400));
    credit.update(Offset::ZERO, Window::new(1));
    assert!(
        credit.is_worth_sending(Offset::new(500), 5_000, 1_400),
        "the largest window counts"
    );
}

#[test]
fn one_byte_window_makes_progress() {
    let sender = SendCredit::new(Window::new(1));
    assert!(sender.is_worth_sending(Offset::ZERO, 10, 1_400));
    let mut receiver = RecvCredit::new(1);
    assert!(receiver.wants_update(Offset::new(1), Offset::new(1), 1_400));
    assert_eq!(receiver.advertise(Offset::new(1), 1_400), Offset::new(2));
}

#[test]
fn right_edge_starts_at_initial_window() {
    let mut credit = RecvCredit::new(1_000);
    assert_eq!(credit.edge(), Offset::new(1_000));
    assert_eq!(credit.window(), 1_000);
    assert!(!credit.wants_update(Offset::ZERO, Offset::ZERO, 1_400));
    assert_eq!(credit.advertise(Offset::ZERO, 1_400), Offset::new(1_000));
}

#[test]
fn receiver_does_not_advertise_small_increments() {
    let mut credit = RecvCredit::new(10_000);
    assert_eq!(
        credit.advertise(Offset::new(1_399), 1_400),
        Offset::new(10_000)
    );
    assert_eq!(
        credit.advertise(Offset::new(1_400), 1_400),
        Offset::new(11_400)
    );
    assert_eq!(
        credit.advertise(Offset::new(1_401), 1_400),
        Offset::new(11_400)
    );
    assert_eq!(
        credit.advertise(Offset::new(0), 1_400),
        Offset::new(11_400),
        "never back"
    );
}

#[test]
fn reopening_zero_window_triggers_immediate_update() {
    let credit = RecvCredit::new(1_000);
    assert!(credit.wants_update(Offset::new(1_000), Offset::new(500), 1_400));
    assert!(!credit.wants_update(Offset::new(1_000), Offset::new(499), 1_400));
}

#[test]
fn window_update_waits_until_under_a_quarter_remains() {
    let credit = RecvCredit::new(10_000);
    let read = Offset::new(7_500);
    assert!(!credit.wants_update(read, read, 1_400), "a quarter is left");
    assert!(credit.wants_update(Offset::new(7_501), read, 1_400));
}

/// Simulates a sender that fills every window, and a slow reader.
struct Transfer {
    send: SendCredit,
    recv: RecvCredit,
    mss: u64,
    total: u64,
    snd_nxt: Offset,
    read: Offset,
    updates: u64,
}

impl Transfer {
    /// Sends while the window allows it. Each packet is acknowledged before it is read, which is
    /// the worst case for the advertised window.
    fn send(&mut self) {
        while self
            .send
            .is_worth_sending(self.snd_nxt, self.unsent(), self.mss)
        {
            let room = self.send.limit().since(self.snd_nxt);
            let len = self.unsent().min(self.mss).min(room);
            assert!(len > 0, "a packet without data");
            assert!(
                len == self.unsent() || len >= self.mss.min(self.send.largest_window() / 2),
                "a silly packet of {len} bytes",
            );
            self.snd_nxt = self.snd_nxt.plus(len);
            self.deliver_ack();
        }
    }

    fn unsent(&self) -> u64 {
        self.total - self.snd_nxt.get()
    }

    fn read(&mut self, most: u64) {
        self.read = self.read.plus(most).min(self.snd_nxt);
        if self.recv.wants_update(self.snd_nxt, self.read, self.mss) {
            self.updates += 1;
            assert!(self.deliver_ack(), "a redundant window update");
        }
    }

    /// Delivers an ACK to the sender. Returns true if the right edge advanced.
    fn deliver_ack(&mut self) -> bool {
        let before = self.recv.edge();
        let edge = self.recv.advertise(self.read, self.mss);
        assert!(edge >= before, "the edge moved back");
        let step = self.mss.min(self.recv.window() / 2);
        assert!(
            edge == before || edge.since(before) >= step,
            "the edge advanced by too little"
        );
        assert!(
            edge.since(self.read) <= self.recv.window(),
            "more than the window"
        );
        let window = Window::saturating(edge.since(self.snd_nxt));
        self.send.update(self.snd_nxt, window)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tier(64, 512)))]

    /// Silly window avoidance (RFC 9293 s3.8.6.2) must prevent tiny segments and tiny window
    /// updates, and must never stall the transfer.
    #[test]
    fn transfer_completes_for_any_window_and_reader(
        window in prop_oneof![1..20_u32, 1..200_000_u32],
        mss in prop_oneof![Just(1_u64), Just(1_452), 1..70_000_u64],
        total in 0..300_000_u64,
        reads in proptest::collection::vec(1..40_000_u64, 1..8),
    ) {
        let mut transfer = Transfer {
            send: SendCredit::new(Window::new(window)),
            recv: RecvCredit::new(window),
            mss,
            total,
            snd_nxt: Offset::ZERO,
            read: Offset::ZERO,
            updates: 0,
        };
        let mut reads = reads.iter().cycle();
        while transfer.read < Offset::new(total) {
            let before = (transfer.snd_nxt, transfer.read);
            transfer.send();
            transfer.read(*reads.next().expect("a cycle has no end"));
            prop_assert_ne!((transfer.snd_nxt, transfer.read), before, "the transfer stalled");
        }
        let step = mss.min(u64::from(window) / 2).max(1);
        prop_assert!(transfer.updates <= total / step + 1, "{} updates", transfer.updates);
    }
}
