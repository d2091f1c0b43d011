//! Tests the pool state with mock connections.

use std::cell::Cell;
use std::rc::Rc;

use super::*;

#[derive(Debug, Default)]
struct Fake {
    is_closed: Cell<bool>,
    calls: Cell<usize>,
}

impl PooledClient for Rc<Fake> {
    fn failure(&self) -> Option<RpcError> {
        self.is_closed.get().then(error)
    }

    fn calls(&self) -> usize {
        self.calls.get()
    }
}

const A: Class = Class::NORMAL;
const B: Class = Class::BULK;

fn at(ms: u64) -> Time {
    Time::from_millis(ms)
}

fn pool(change: impl FnOnce(&mut PoolConfig)) -> PoolCore<Rc<Fake>> {
    let mut config = PoolConfig::default();
    change(&mut config);
    PoolCore::new(config, 1)
}

/// Asserts that the pool asks for a new connection, and supplies one.
#[track_caller]
fn open(pool: &mut PoolCore<Rc<Fake>>, now: Time, class: Class) -> Rc<Fake> {
    assert!(matches!(pool.choose(now, class), Choice::Connect(_)));
    let client = Rc::new(Fake::default());
    pool.on_opened(now, class, client.clone());
    client
}

#[track_caller]
fn taken(pool: &mut PoolCore<Rc<Fake>>, now: Time, class: Class) -> Rc<Fake> {
    match pool.choose(now, class) {
        Choice::Take(client) => client,
        other => panic!("{other:?}"),
    }
}

fn error() -> RpcError {
    RpcError::NotSent("no".into())
}

#[test]
fn pool_grows_then_uses_least_loaded_connection() {
    let mut pool = pool(|config| config.per_class = 2);
    let first = open(&mut pool, at(1), A);
    assert!(Rc::ptr_eq(&first, &taken(&mut pool, at(1), A)));
    first.calls.set(3);
    let second = open(&mut pool, at(1), A);
    second.calls.set(2);
    assert!(Rc::ptr_eq(&second, &taken(&mut pool, at(1), A)));
    second.calls.set(4);
    assert!(Rc::ptr_eq(&first, &taken(&mut pool, at(1), A)));
    let state = pool.state(at(1), A);
    assert_eq!((state.open, state.calls, state.connecting), (2, 7, 0));
}

#[test]
fn concurrent_callers_share_one_connection_attempt() {
    let mut pool = pool(|_| ());
    assert!(matches!(pool.choose(at(1), A), Choice::Connect(_)));
    for _ in 0..100 {
        assert!(matches!(pool.choose(at(1), A), Choice::Wait(None)));
    }
    pool.on_opened(at(1), A, Rc::default());
    taken(&mut pool, at(1), A);
}

#[test]
fn failed_connection_attempts_back_off_exponentially() {
    let mut pool = pool(|_| ());
    let (mut now, mut delays) = (at(1), Vec::new());
    for _ in 0..8 {
        assert!(matches!(pool.choose(now, A), Choice::Connect(_)));
        pool.on_failed(now, A, error());
        let Choice::Wait(Some(until)) = pool.choose(now, A) else {
            panic!("expected a backoff")
        };
        assert_eq!(pool.state(now, A).backoff, Some(until - now));
        assert_eq!(pool.failure(A), error());
        delays.push((until - now).as_millis());
        now = until;
    }
    assert!((40..=60).contains(&delays[0]), "{delays:?}");
    assert!((160..=240).contains(&delays[2]), "{delays:?}");
    assert!((800..=1_200).contains(&delays[7]), "{delays:?}");
    // Each traffic class has its own backoff, which is reset once a connection stays open.
    open(&mut pool, now, B);
    let client = open(&mut pool, now, A);
    assert_eq!(pool.state(now, A).last_error, None);
    now += Duration::from_secs(1);
    client.is_closed.set(true);
    assert!(matches!(pool.choose(now, A), Choice::Connect(_)));
    pool.on_failed(now, A, error());
    assert!(pool.state(now, A).backoff <= Some(Duration::from_millis(60)));
}

/// For ten seconds, callers keep retrying a server that accepts each connection and closes it at
/// once.
#[test]
fn connections_that_close_immediately_trigger_backoff() {
    let mut pool = pool(|_| ());
    let (mut now, mut attempts) = (at(1), 0);
    while now < at(10_000) {
        match pool.choose(now, A) {
            Choice::Connect(_) => {
                attempts += 1;
                pool.on_opened(now, A, Rc::default());
            }
            Choice::Take(client) => client.is_closed.set(true),
            Choice::Wait(until) => now = until.expect("expected a backoff"),
        }
    }
    assert!((8..=20).contains(&attempts), "{attempts} attempts");
    assert_eq!(pool.state(now, A).last_error, Some(error()));
    // A caller that does not wait gets the error instead.
    let mut pool = self::pool(|config| config.wait = Some(Duration::ZERO));
    let failures = pool.failures(now, A);
    open(&mut pool, now, A).is_closed.set(true);
    pool.sweep(now);
    assert_eq!(
        pool.wait_error(now, A, (failures, Time::MAX)),
        Some(error())
    );
}

/// If opening a second connection has failed, its backoff delays no caller while the first
/// connection is open.
#[test]
fn open_connection_is_used_during_backoff() {
    let mut pool = pool(|config| config.per_class = 2);
    let first = open(&mut pool, at(1), A);
    first.calls.set(1);
    assert!(matches!(pool.choose(at(1), A), Choice::Connect(_)));
    pool.on_failed(at(1), A, error());
    assert!(Rc::ptr_eq(&first, &taken(&mut pool, at(1), A)));
}

#[test]
fn closed_and_idle_connections_are_removed() {
    let mut pool = pool(|config| config.idle_timeout = Some(Duration::from_secs(60)));
    let client = open(&mut pool, at(0), A);
    client.is_closed.set(true);
    assert_eq!(pool.state(at(0), A).open, 0);
    let client = open(&mut pool, at(100), A);
    taken(&mut pool, at(100), A);
    client.calls.set(1);
    // The idle timeout counts from when the connection was last seen busy.
    assert_eq!(pool.sweep(at(59_000)), Some(at(119_000)));
    client.calls.set(0);
    assert_eq!(pool.sweep(at(118_999)), Some(at(119_000)));
    assert_eq!(pool.state(at(118_999), A).open, 1);
    assert_eq!(pool.sweep(at(119_000)), None);
    assert_eq!(pool.state(at(119_000), A).open, 0);
}

#[test]
fn full_pool_evicts_idle_connection_of_another_traffic_class() {
    let mut pool = pool(|config| {
        config.connections = 2;
        config.per_class = 2;
    });
    let first = open(&mut pool, at(1), A);
    first.calls.set(1);
    let second = open(&mut pool, at(1), A);
    second.calls.set(1);
    let busy = pool.choose(at(1), B);
    assert!(matches!(busy, Choice::Wait(Some(_))), "both are busy");
    first.calls.set(0);
    open(&mut pool, at(1), B);
    let state = (pool.state(at(1), A).open, pool.state(at(1), B).open);
    assert_eq!(state, (1, 1));
}

#[test]
fn number_of_waiting_callers_is_limited() {
    let mut pool = pool(|config| config.waiting = 3);
    let taken = (0..10).filter(|_| pool.begin_wait(A)).count();
    assert_eq!((taken, pool.state(at(1), A).waiting), (3, 3));
    pool.end_wait(A);
    assert!(pool.begin_wait(A) && !pool.begin_wait(A));
}

#[test]
fn slow_connect_falls_back_to_a_busy_connection() {
    let mut pool = pool(|config| config.per_class = 4);
    let first = open(&mut pool, at(1), A);
    first.calls.set(1);
    let Choice::Connect(Some(again)) = pool.choose(at(1), A) else {
        panic!("expected a time to share the busy connection")
    };
    assert_eq!(again, at(251));
    // The next caller starts opening a third connection. That does not postpone the time at which
    // callers fall back to the busy one.
    assert!(matches!(pool.choose(at(200), A), Choice::Connect(_)));
    assert!(Rc::ptr_eq(&first, &taken(&mut pool, at(251), A)));
    // While a connection is open, failed attempts to open others are not reported to callers.
    pool.on_failed(at(300), A, error());
    assert_eq!(pool.wait_error(at(300), A, (0, at(10_000))), None);
}

#[test]
fn caller_waits_while_all_connections_are_full() {
    let mut pool = pool(|config| config.per_class = 1);
    let only = open(&mut pool, at(1), A);
    only.calls.set(CALLS_MAX);
    let Choice::Wait(Some(poll_at)) = pool.choose(at(2), A) else {
        panic!("expected to wait for capacity")
    };
    assert_eq!(pool.wait_error(at(2), A, (0, at(50))), None);
    let late = pool.wait_error(at(50), A, (0, at(50)));
    assert_eq!(late, Some(RpcError::Overloaded));
    only.calls.set(CALLS_MAX - 1);
    assert!(Rc::ptr_eq(&only, &taken(&mut pool, poll_at, A)));
}

/// A pool that never waits returns a connection even at its call limit. The connection then fails
/// the call as overloaded.
#[test]
fn fail_fast_pool_returns_connection_even_at_its_call_limit() {
    let mut pool = pool(|config| *config = PoolConfig::fail_fast(ClientConfig::default(), 1));
    let only = open(&mut pool, at(1), A);
    only.calls.set(CALLS_MAX);
    assert!(Rc::ptr_eq(&only, &taken(&mut pool, at(2), A)));
}

/// A caller that has dropped its client handle relies on the pool to keep the connection open.
#[test]
fn draining_connection_is_kept_until_calls_finish() {
    let mut pool = pool(|_| ());
    let draining = open(&mut pool, at(1), A);
    draining.calls.set(2);
    draining.is_closed.set(true);
    open(&mut pool, at(2_000), A);
    assert!(pool.take_removed().is_empty(), "its calls would be cut off");
    assert!(!Rc::ptr_eq(&draining, &taken(&mut pool, at(2_000), A)));
    draining.calls.set(0);
    pool.sweep(at(2_000));
    assert!(matches!(&pool.take_removed()[..], [removed] if Rc::ptr_eq(removed, &draining)));
}

/// The peer sends GOAWAY on every connection, and never responds.
#[test]
fn number_of_draining_connections_is_limited() {
    let mut pool = pool(|_| ());
    for round in 0..1_000 {
        let client = open(&mut pool, at(2_000 * round), A);
        client.calls.set(1);
        client.is_closed.set(true);
    }
    pool.sweep(at(2_000_000));
    assert_eq!(pool.take_removed().len(), 1_000 - DRAINING_MAX);
}

/// The server accepts each connection and closes it at once. A caller that does not wait gets the
/// error after one attempt.
#[test]
fn fail_fast_pool_does_not_retry_when_server_closes_immediately() {
    let mut pool = pool(|config| *config = PoolConfig::fail_fast(ClientConfig::default(), 1));
    let (now, mut attempts) = (at(1), 0);
    let failures = pool.failures(now, A);
    while attempts == 0 || pool.wait_error(now, A, (failures, Time::MAX)).is_none() {
        open(&mut pool, now, A).is_closed.set(true);
        attempts += 1;
        assert!(attempts < 10, "the caller retries forever");
    }
    assert_eq!(attempts, 1);
}

/// If connecting takes longer than the caller waits, the attempt continues for the next caller.
#[test]
fn connection_attempt_outlives_its_caller() {
    let wait = Duration::from_millis(100);
    let config = PoolConfig::default().with_wait(wait);
    let own = Duration::from_secs(10);
    for time in [config.attempt_timeout(own), config.client().hello_timeout] {
        assert!(time >= Duration::from_secs(1) && time < own, "{time:?}");
    }
    assert_eq!(config.attempt_timeout(wait / 2), wait / 2);

    let mut pool = PoolCore::new(config, 1);
    let until = pool.wait_deadline(at(1), Time::MAX);
    assert_eq!(until, at(101));
    assert!(matches!(pool.choose(at(1), A), Choice::Connect(_)));
    assert!(pool.wait_error(until, A, (0, until)).is_some());
    let client: Rc<Fake> = Rc::default();
    pool.on_opened(at(301), A, client.clone());
    assert!(Rc::ptr_eq(&client, &taken(&mut pool, at(400), A)));
}
