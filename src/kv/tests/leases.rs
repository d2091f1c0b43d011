//! Tests that leases expire neither early nor much too late, and tests locks and fencing (scenarios
//! K4, K5 and K6 in tests/README.md).

use aqueduct_proto::time::Time;
use aqueduct_testkit::{in_seed_set, tier};

use crate::fence::FencedStore;

use super::lease_sim::{LeaseSim, Mutation};
use super::*;

const SEEDS: u64 = 200;

#[test]
fn k4_lease_never_expires_early() {
    let mut ended = 0;
    for seed in (0..tier(10, SEEDS)).map(in_seed_set) {
        let mut sim = LeaseSim::new(seed, Mutation::Nothing);
        sim.run()
            .unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        ended += sim.ended;
    }
    assert!(ended > tier(50, 1_000), "only {ended} leases expired");
}

/// Disables each safety rule in turn, and requires a failure with at least one seed.
#[test]
fn k4_simulation_fails_if_any_lease_safeguard_is_disabled() {
    for mutation in [
        Mutation::Terms,
        Mutation::Confirmation,
        Mutation::View,
        Mutation::Fence,
    ] {
        let found = (0..SEEDS).find_map(|seed| {
            LeaseSim::new(seed, mutation)
                .run()
                .err()
                .map(|what| (seed, what))
        });
        let (seed, what) =
            found.unwrap_or_else(|| panic!("without {mutation:?} nothing goes wrong"));
        println!("without {mutation:?}, seed {seed}: {what}");
    }
}

#[test]
fn k6_each_fencing_token_has_one_holder() {
    let mut fenced = 0;
    for seed in (0..tier(10, SEEDS)).map(in_seed_set) {
        let mut sim = LeaseSim::new(1_000 + seed, Mutation::Nothing);
        sim.run()
            .unwrap_or_else(|what| panic!("seed {}: {what}", 1_000 + seed));
        let owners = sim.owners();
        assert!(
            owners.values().all(|owners| owners.len() == 1),
            "seed {}: {owners:?}",
            1_000 + seed
        );
        fenced += sim.fenced;
    }
    assert!(fenced > tier(5, 100), "only {fenced} writes were fenced");
}

const TTL: Duration = Duration::from_secs(10);

fn with_lease() -> (Log, u64) {
    let mut log = Log::new();
    let lease = log.grant(10_000);
    (log, lease)
}

fn expiry_time(clock: &mut LeaseClock, lease: u64, from: Time) -> Time {
    let mut now = from;
    loop {
        now = now.max(clock.poll_timeout().expect("it runs out"));
        match clock.poll_expired(now) {
            Some(Cmd::LeaseRevoke { id, .. }) if id == lease => return now,
            _ => {}
        }
    }
}

#[test]
fn k4_lease_expires_within_two_ttls_plus_failover() {
    let (log, lease) = with_lease();
    let (begin, failover) = (Time::from_millis(500), Duration::from_secs(1));
    let mut old = LeaseClock::new();
    old.lead(begin, 1, &log.state);
    let renewal = old.begin_renewal(ExpiryId::Lease(lease)).expect("held");
    old.renew(begin, renewal).expect("held");
    assert_eq!(
        expiry_time(&mut old.clone(), lease, begin),
        begin + TTL,
        "on time where nothing fails"
    );
    // The leader crashes just before the lease would expire.
    let elected = begin + TTL + failover;
    let mut new = LeaseClock::new();
    new.lead(elected, 2, &log.state);
    assert_eq!(
        expiry_time(&mut new, lease, elected),
        begin + TTL * 2 + failover
    );
}

#[test]
fn follower_neither_renews_nor_expires_leases() {
    let (log, lease) = with_lease();
    let mut clock = LeaseClock::new();
    let late = Time::from_millis(1_000_000);
    assert_eq!(clock.begin_renewal(ExpiryId::Lease(lease)), Err(NotHeld));
    clock.on_change(
        Time::ZERO,
        &Change::Lease {
            id: 9,
            ttl_ms: Some(1),
        },
    );
    assert_eq!(
        (clock.poll_expired(late), clock.poll_timeout()),
        (None, None)
    );
    clock.lead(Time::ZERO, 1, &log.state);
    let renewal = clock.begin_renewal(ExpiryId::Lease(lease)).expect("held");
    clock.follow();
    assert_eq!(clock.renew(Time::ZERO, renewal), Err(NotHeld));
    assert_eq!(clock.poll_expired(late), None);
    clock.lead(Time::ZERO, 2, &log.state);
    assert_eq!(
        clock.renew(Time::ZERO, renewal),
        Err(NotHeld),
        "of another term"
    );
}

#[test]
fn expired_lease_is_not_renewable_and_revocation_is_retried() {
    let (mut log, lease) = with_lease();
    let mut clock = LeaseClock::new();
    clock.lead(Time::ZERO, 1, &log.state);
    let renewal = clock.begin_renewal(ExpiryId::Lease(lease)).expect("held");
    let over = Time::ZERO + TTL;
    let revoke = Cmd::LeaseRevoke {
        id: lease,
        term: Some(1),
    };
    assert_eq!(clock.poll_expired(over), Some(revoke.clone()));
    assert_eq!(clock.poll_expired(over), None);
    assert_eq!(clock.renew(over, renewal), Err(NotHeld));
    assert_eq!(clock.begin_renewal(ExpiryId::Lease(lease)), Err(NotHeld));
    assert_eq!(
        clock.poll_expired(over + Duration::from_secs(1)),
        Some(revoke.clone())
    );
    for change in log.run_bare(revoke).changes {
        clock.on_change(over, &change);
    }
    assert_eq!(clock.poll_expired(over + Duration::from_secs(9)), None);
    assert_eq!(log.state.leases().count(), 0);
}

#[test]
fn idle_session_expires() {
    let mut log = Log::new();
    let mut clock = LeaseClock::new();
    clock.lead(Time::ZERO, 1, &log.state);
    let half = Time::ZERO + SESSION_TTL / 2;
    for change in log.run(put("a", "x")).changes {
        clock.on_change(half, &change);
    }
    assert_eq!(
        clock.poll_expired(Time::ZERO + SESSION_TTL),
        None,
        "a command renews the session"
    );
    let expire = Cmd::SessionExpire {
        client: CLIENT,
        term: 1,
    };
    assert_eq!(clock.poll_expired(half + SESSION_TTL), Some(expire.clone()));
    assert_eq!(log.run_bare(expire).answer, Answer::Closed { ended: true });
}

#[test]
fn k5_paused_lock_holder_is_fenced() {
    let (mut log, first) = with_lease();
    let mut store = FencedStore::new(Vec::new());
    let one = Mutex::lock("job", "one", first);
    let turn = |log: &mut Log, mutex: &Mutex| {
        let position = mutex
            .queue_position(&log.answer(mutex.acquire()))
            .expect("taken");
        mutex.state(position, &queue(&log.state, mutex))
    };
    let LockState::Held { token } = turn(&mut log, &one) else {
        panic!("it is free")
    };
    assert_eq!(
        turn(&mut log, &one),
        LockState::Held { token },
        "acquiring again is idempotent"
    );
    store.check(token).expect("the only one").push("one");

    // The first holder is paused from here on, and its lease expires.
    let second = log.grant(10_000);
    let two = Mutex::lock("job", "two", second);
    let LockState::Behind { key, owner } = turn(&mut log, &two) else {
        panic!("it is held")
    };
    assert_eq!((&key, owner), (one.key(), "one".into()));
    log.run_bare(Cmd::LeaseRevoke {
        id: first,
        term: Some(log.at.term),
    });
    assert_eq!(one.state(token, &queue(&log.state, &one)), LockState::Lost);
    let LockState::Held { token: later } = turn(&mut log, &two) else {
        panic!("it is free again")
    };
    assert!(later > token);
    store.check(later).expect("greater").push("two");

    // The first holder resumes, and still believes that it has the lock.
    assert!(store.check(token).is_err());
    let write = Op::Put {
        key: "result".into(),
        value: "one".into(),
        lease: None,
    };
    let guarded = log.answer(one.guarded(token, vec![write]));
    assert!(matches!(guarded, Answer::Txn { held: false, .. }));
    assert!(
        matches!(log.answer(one.release(token)), Answer::NotExpected { .. }),
        "it releases nothing"
    );
    assert_eq!(
        (store.inner().as_slice(), log.value(b"result")),
        (&["one", "two"][..], None)
    );
    assert!(matches!(
        log.answer(two.release(later)),
        Answer::Deleted { existed: true, .. }
    ));
}

/// Returns the records of all contenders for a lock.
pub(super) fn queue(state: &StateMachine, mutex: &Mutex) -> Vec<(Bytes, Versioned)> {
    let records = state.range(mutex.queue(), None);
    let records = records.map(|(key, record)| (key.clone(), record.clone()));
    records.collect()
}

/// Waiters get the lock in order of arrival, not of lease ID. Another lock whose name starts with
/// this lock's name does not affect them.
#[test]
fn waiters_acquire_the_lock_in_fifo_order() {
    let mut log = Log::new();
    let leases: Vec<_> = (0..4).map(|_| log.grant(10_000)).collect();
    let other = Mutex::lock("job/0000000000000001", "other", leases[0]);
    log.answer(other.acquire());
    let order = [2, 0, 3, 1];
    let waiting = order.map(|at| {
        let mutex = Mutex::lock("job", at.to_string(), leases[at]);
        let position = mutex
            .queue_position(&log.answer(mutex.acquire()))
            .expect("taken");
        (mutex, position)
    });
    for (at, (mutex, position)) in waiting.iter().enumerate() {
        assert_eq!(
            mutex.state(*position, &queue(&log.state, mutex)),
            LockState::Held { token: *position }
        );
        for pair in waiting[at..].windows(2) {
            let (before, (mutex, position)) = (&pair[0].0, &pair[1]);
            let LockState::Behind { key, .. } = mutex.state(*position, &queue(&log.state, mutex))
            else {
                panic!("the lock must be held")
            };
            assert_eq!(key, *before.key(), "each watches the one before");
        }
        log.answer(mutex.release(*position));
    }
}
