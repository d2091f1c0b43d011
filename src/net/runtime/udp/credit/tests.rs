use super::*;

const BUFFER: usize = 425_984;
const POOL: u64 = 255_588;
const DROPPED_AT: Time = Time::from_millis(1_000);

/// A peer with an unlimited window that always has more to send.
#[derive(Default)]
struct Sender {
    id: Arc<usize>,
    share: Share,
    received: u64,
}

struct Socket {
    credit: SharedCredit<usize>,
    senders: Vec<Sender>,
    now: Time,
}

impl Socket {
    fn overflowed(senders: usize) -> Socket {
        let sender = |id| Sender {
            id: Arc::new(id),
            ..Sender::default()
        };
        let mut socket = Socket {
            credit: SharedCredit::new(BUFFER),
            senders: (0..senders).map(sender).collect(),
            now: DROPPED_AT,
        };
        socket.credit.on_overflow(DROPPED_AT);
        (0..senders).for_each(|id| socket.flush(id));
        socket
    }

    fn update(&mut self, id: usize, has_more: Option<bool>) -> Option<u64> {
        let sender = &mut self.senders[id];
        let inflow = has_more.map(|has_more| Inflow {
            received: sender.received,
            window_end: u64::MAX,
            has_more,
            min_rtt: Some(Duration::ZERO),
        });
        (self.credit).update(self.now, &sender.id, &mut sender.share, inflow)
    }

    fn admit_waiting(&mut self) {
        while let Some((id, grant)) = self.credit.next(self.now) {
            self.senders[*id].share.admit(grant);
            self.update(*id, Some(true));
        }
    }

    fn flush(&mut self, id: usize) {
        self.update(id, Some(true));
        self.admit_waiting();
    }

    fn credit_of(&self, id: usize) -> u64 {
        let sender = &self.senders[id];
        sender.share.limit.saturating_sub(sender.received)
    }
}

#[test]
fn senders_share_limited_receive_credit_equally() {
    let mut socket = Socket::overflowed(128);
    for id in (0..128).cycle().take(128 * 100) {
        socket.senders[id].received += socket.credit_of(id);
        socket.flush(id);
        let outstanding: u64 = (0..128).map(|id| socket.credit_of(id)).sum();
        assert!((1..=POOL).contains(&outstanding), "{outstanding}");
        assert!(lock(&socket.credit.state).queue.len() <= 128);
    }
    for sender in &socket.senders {
        let grants = sender.received / (POOL / 2);
        assert!((99..=104).contains(&grants), "{grants}");
    }
}

#[test]
fn silent_sender_delays_others_until_its_grant_expires() {
    let mut socket = Socket::overflowed(2);
    assert_eq!([0, 1].map(|id| socket.credit_of(id)), [POOL, 0]);
    socket.now = socket.senders[0].share.deadline().unwrap();
    assert_eq!(socket.now, DROPPED_AT + GRANT_LIFETIME);
    socket.flush(0);
    assert_eq!(socket.credit_of(1), POOL / 2);
    assert_eq!(socket.senders[0].share.deadline(), None);
}

#[test]
fn a_stream_that_ends_returns_its_credit() {
    let mut socket = Socket::overflowed(2);
    assert_eq!(socket.update(0, None), None);
    socket.admit_waiting();
    assert_eq!(socket.credit_of(1), POOL / 2);
    assert_eq!(socket.update(1, None), None);
    assert_eq!(lock(&socket.credit.state).charged, 0);
}

#[test]
fn a_short_message_does_not_wait_behind_uploads() {
    let mut socket = Socket::overflowed(8);
    socket.senders[7].received = 500;
    assert_eq!(socket.update(7, Some(false)), Some(500 + ALLOWANCE));
}

#[test]
fn credit_limit_is_lifted_after_contention_ends() {
    let mut socket = Socket::overflowed(3);
    for id in (0..3).cycle().take(30) {
        socket.now += LIFT_AFTER / 2;
        socket.senders[id].received += socket.credit_of(id);
        socket.flush(id);
        assert!(socket.credit_of(id) <= POOL && socket.senders[id].share.limit > 0);
    }
    for id in [1, 2] {
        socket.update(id, None);
    }
    while let Some((id, grant)) = socket.credit.next(socket.now) {
        socket.senders[*id].share.admit(grant);
        socket.update(*id, None);
    }
    socket.now += LIFT_AFTER;
    assert_eq!(socket.update(0, Some(true)), None);
    assert!(!socket.credit.is_active() && socket.senders[0].share.is_unused());
}

#[test]
fn credit_limit_is_lifted_once_high_rtt_is_confirmed() {
    for (millis, expected_probes) in [(5, RTT_PROBES), (40, 0)] {
        let socket = Socket::overflowed(0);
        let (id, mut share, mut probes) = (Arc::new(0), Share::default(), 0);
        let inflow = Inflow {
            received: 0,
            window_end: u64::MAX,
            has_more: true,
            min_rtt: Some(Duration::from_millis(millis)),
        };
        let mut now = DROPPED_AT;
        while (socket.credit.update(now, &id, &mut share, Some(inflow))).is_some() {
            probes += u8::from(share.take_rtt_probe(now, inflow));
            now += Duration::from_millis(1);
        }
        assert_eq!(probes, expected_probes);
        assert!(now - DROPPED_AT <= GRANT_LIFETIME * u32::from(probes));
    }
}

/// Such a sender would otherwise take nearly all the capacity from those that wait for their turns.
#[test]
fn doubtful_sender_takes_turns_while_the_socket_is_the_bottleneck() {
    let (credit, id, mut share) = (Socket::overflowed(0).credit, Arc::new(0), Share::default());
    let inflow = Inflow {
        received: 0,
        window_end: u64::MAX,
        has_more: true,
        min_rtt: Some(Duration::from_millis(5)),
    };
    let mut now = DROPPED_AT;
    for _ in 0..4 * RTT_PROBES {
        now += GRANT_LIFETIME;
        credit.on_bottleneck(now);
        assert!(credit.update(now, &id, &mut share, Some(inflow)).is_some());
        share.take_rtt_probe(now, inflow);
    }
    assert_eq!(
        credit.update(now + BOTTLENECK_FOR, &id, &mut share, Some(inflow)),
        None
    );
}
