//! Tests the pool state with mock connections.

use std::cell::Cell;
use std::rc::Rc;

use super::*;

#[derive(Debug, Default)]
struct Fake {
    is_closed: Cell<bool>,
    calls: Cell<usize>,
}

impl Member for Rc<Fake> {
    fn failure(&self) -> Option<RpcError> {
        self.is_closed.get().then(no)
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

fn roster(change: impl FnOnce(&mut PoolConfig)) -> Roster<Rc<Fake>> {
    let mut config = PoolConfig::default();
    change(&mut config);
    Roster::new(config, 1)
}

/// Asserts that the pool asks for a new connection, and supplies one.
#[track_caller]
fn open(roster: &mut Roster<Rc<Fake>>, now: Time, class: Class) -> Rc<Fake> {
    assert!(matches!(roster.choose(now, class), Choice::Connect(_)));
    let client = Rc::new(Fake::default());
    roster.on_opened(now, class, client.clone());
    client
}

#[track_caller]
fn taken(roster: &mut Roster<Rc<Fake>>, now: Time, class: Class) -> Rc<Fake> {
    match roster.choose(now, class) {
        Choice::Take(client) => client,
        other => panic!("{other:?}"),
    }
}

fn no() -> RpcError {
    RpcError::NotSent("no".into())
}

#[test]
fn pool_grows_then_uses_least_loaded_connection() {
    let mut roster = roster(|config| config.per_class = 2);
    let first = open(&mut roster, at(1), A);
    assert!(Rc::ptr_eq(&first, &taken(&mut roster, at(1), A)));
    first.calls.set(3);
    let second = open(&mut roster, at(1), A);
    second.calls.set(2);
    assert!(Rc::ptr_eq(&second, &taken(&mut roster, at(1), A)));
    second.calls.set(4);
    assert!(Rc::ptr_eq(&first, &taken(&mut roster, at(1), A)));
    let state = roster.state(at(1), A);
    assert_eq!((state.open, state.calls, state.connecting), (2, 7, 0));
}

#[test]
fn concurrent_callers_share_one_connection_attempt() {
    let mut roster = roster(|_| ());
    assert!(matches!(roster.choose(at(1), A), Choice::Connect(_)));
    for _ in 0..100 {
        assert!(matches!(roster.choose(at(1), A), Choice::Wait(None)));
    }
    roster.on_opened(at(1), A, Rc::default());
    taken(&mut roster, at(1), A);
}

#[test]
fn failed_connection_attempts_back_off_exponentially() {
    let mut roster = roster(|_| ());
    let (mut now, mut pauses) = (at(1), Vec::new());
    for _ in 0..8 {
        assert!(matches!(roster.choose(now, A), Choice::Connect(_)));
        roster.on_failed(now, A, no());
        let Choice::Wait(Some(until)) = roster.choose(now, A) else {
            panic!("a pause")
        };
        assert_eq!(roster.state(now, A).pause, Some(until - now));
        assert_eq!(roster.failure(A), no());
        pauses.push((until - now).as_millis());
        now = until;
    }
    assert!((40..=60).contains(&pauses[0]), "{pauses:?}");
    assert!((160..=240).contains(&pauses[2]), "{pauses:?}");
    assert!((800..=1_200).contains(&pauses[7]), "{pauses:?}");
    // Each class has its own backoff, and a connection that lasts resets it.
    open(&mut roster, now, B);
    let client = open(&mut roster, now, A);
    assert_eq!(roster.state(now, A).last_error, None);
    now += Duration::from_secs(1);
    client.is_closed.set(true);
    assert!(matches!(roster.choose(now, A), Choice::Connect(_)));
    roster.on_failed(now, A, no());
    assert!(roster.state(now, A).pause <= Some(Duration::from_millis(60)));
}

/// For ten seconds, callers keep retrying a server that accepts each connection and closes it at
/// once.
#[test]
fn connections_that_close_immediately_trigger_backoff() {
    let mut roster = roster(|_| ());
    let (mut now, mut attempts) = (at(1), 0);
    while now < at(10_000) {
        match roster.choose(now, A) {
            Choice::Connect(_) => {
                attempts += 1;
                roster.on_opened(now, A, Rc::default());
            }
            Choice::Take(client) => client.is_closed.set(true),
            Choice::Wait(until) => now = until.expect("a pause"),
        }
    }
    assert!((8..=20).contains(&attempts), "{attempts} attempts");
    assert_eq!(roster.state(now, A).last_error, Some(no()));
    // A caller that does not wait gets the error instead.
    let mut roster = self::roster(|config| config.wait = Duration::ZERO);
    let failures = roster.failures(now, A);
    open(&mut roster, now, A).is_closed.set(true);
    roster.sweep(now);
    assert_eq!(roster.verdict(now, A, (failures, Time::MAX)), Some(no()));
}

/// While one connection is open, the backoff for a second one delays no caller.
#[test]
fn open_connection_is_used_during_backoff() {
    let mut roster = roster(|config| config.per_class = 2);
    let first = open(&mut roster, at(1), A);
    first.calls.set(1);
    assert!(matches!(roster.choose(at(1), A), Choice::Connect(_)));
    roster.on_failed(at(1), A, no());
    assert!(Rc::ptr_eq(&first, &taken(&mut roster, at(1), A)));
}

#[test]
fn closed_and_idle_connections_are_removed() {
    let mut roster = roster(|config| config.idle_timeout = Some(Duration::from_secs(60)));
    let client = open(&mut roster, at(0), A);
    client.is_closed.set(true);
    assert_eq!(roster.state(at(0), A).open, 0);
    let client = open(&mut roster, at(100), A);
    taken(&mut roster, at(100), A);
    client.calls.set(1);
    // The idle timeout counts from when the connection was last seen busy.
    assert_eq!(roster.sweep(at(59_000)), Some(at(119_000)));
    client.calls.set(0);
    assert_eq!(roster.sweep(at(118_999)), Some(at(119_000)));
    assert_eq!(roster.state(at(118_999), A).open, 1);
    assert_eq!(roster.sweep(at(119_000)), None);
    assert_eq!(roster.state(at(119_000), A).open, 0);
}

#[test]
fn total_limit_evicts_idle_connection_of_another_class() {
    let mut roster = roster(|config| {
        config.connections = 2;
        config.per_class = 2;
    });
    let first = open(&mut roster, at(1), A);
    first.calls.set(1);
    let second = open(&mut roster, at(1), A);
    second.calls.set(1);
    let busy = roster.choose(at(1), B);
    assert!(matches!(busy, Choice::Wait(Some(_))), "both are busy");
    first.calls.set(0);
    open(&mut roster, at(1), B);
    let state = (roster.state(at(1), A).open, roster.state(at(1), B).open);
    assert_eq!(state, (1, 1));
}

#[test]
fn number_of_waiting_callers_is_limited() {
    let mut roster = roster(|config| config.waiting = 3);
    let taken = (0..10).filter(|_| roster.begin_to_wait(A)).count();
    assert_eq!((taken, roster.state(at(1), A).waiting), (3, 3));
    roster.end_to_wait(A);
    assert!(roster.begin_to_wait(A) && !roster.begin_to_wait(A));
}

#[test]
fn slow_connect_falls_back_to_a_busy_connection() {
    let mut roster = roster(|config| config.per_class = 4);
    let first = open(&mut roster, at(1), A);
    first.calls.set(1);
    let Choice::Connect(Some(again)) = roster.choose(at(1), A) else {
        panic!("another may do")
    };
    assert_eq!(again, at(251));
    // The next caller opens a third connection, which does not extend the wait.
    assert!(matches!(roster.choose(at(200), A), Choice::Connect(_)));
    assert!(Rc::ptr_eq(&first, &taken(&mut roster, at(251), A)));
    // While a connection is open, failed attempts are not reported to callers.
    roster.on_failed(at(300), A, no());
    assert_eq!(roster.verdict(at(300), A, (0, at(10_000))), None);
}

#[test]
fn caller_waits_while_all_connections_are_full() {
    let mut roster = roster(|config| config.per_class = 1);
    let only = open(&mut roster, at(1), A);
    only.calls.set(CALLS_MAX);
    let Choice::Wait(Some(look)) = roster.choose(at(2), A) else {
        panic!("there is no room")
    };
    assert_eq!(roster.verdict(at(2), A, (0, at(50))), None);
    let late = roster.verdict(at(50), A, (0, at(50)));
    assert_eq!(late, Some(RpcError::Overloaded));
    only.calls.set(CALLS_MAX - 1);
    assert!(Rc::ptr_eq(&only, &taken(&mut roster, look, A)));
}

/// The connection itself then fails the call as overloaded.
#[test]
fn fail_fast_pool_returns_a_full_connection() {
    let mut roster = roster(|config| *config = PoolConfig::fail_fast(ClientConfig::default(), 1));
    let only = open(&mut roster, at(1), A);
    only.calls.set(CALLS_MAX);
    assert!(Rc::ptr_eq(&only, &taken(&mut roster, at(2), A)));
}

/// A caller that has dropped its client handle relies on the pool to keep the connection open.
#[test]
fn draining_connection_is_kept_until_calls_finish() {
    let mut roster = roster(|_| ());
    let leaving = open(&mut roster, at(1), A);
    leaving.calls.set(2);
    leaving.is_closed.set(true);
    open(&mut roster, at(2_000), A);
    assert!(roster.take_gone().is_empty(), "its calls would be cut off");
    assert!(!Rc::ptr_eq(&leaving, &taken(&mut roster, at(2_000), A)));
    leaving.calls.set(0);
    roster.sweep(at(2_000));
    assert!(matches!(&roster.take_gone()[..], [gone] if Rc::ptr_eq(gone, &leaving)));
}

/// The peer sends GOAWAY on every connection, and never responds.
#[test]
fn number_of_draining_connections_is_limited() {
    let mut roster = roster(|_| ());
    for round in 0..1_000 {
        let client = open(&mut roster, at(2_000 * round), A);
        client.calls.set(1);
        client.is_closed.set(true);
    }
    roster.sweep(at(2_000_000));
    assert_eq!(roster.take_gone().len(), 1_000 - LEAVING_MAX);
}

/// The server accepts each connection and closes it at once. A caller that does not wait gets the
/// error after one attempt.
#[test]
fn fail_fast_pool_reports_an_immediate_close() {
    let mut roster = roster(|config| *config = PoolConfig::fail_fast(ClientConfig::default(), 1));
    let (now, mut attempts) = (at(1), 0);
    let failures = roster.failures(now, A);
    while attempts == 0 || roster.verdict(now, A, (failures, Time::MAX)).is_none() {
        open(&mut roster, now, A).is_closed.set(true);
        attempts += 1;
        assert!(attempts < 10, "there is no end to it");
    }
    assert_eq!(attempts, 1);
}

/// If connecting takes longer than the caller waits, the attempt continues for the next caller.
#[test]
fn connection_attempt_outlives_its_caller() {
    let wait = Duration::from_millis(100);
    let config = PoolConfig {
        wait,
        ..PoolConfig::default()
    };
    let own = Duration::from_secs(10);
    for time in [config.attempt_timeout(own), config.client().hello_timeout] {
        assert!(time >= Duration::from_secs(1) && time < own, "{time:?}");
    }
    assert_eq!(config.attempt_timeout(wait / 2), wait / 2);

    let mut roster = Roster::new(config, 1);
    let until = roster.patience(at(1), Time::MAX);
    assert_eq!(until, at(101));
    assert!(matches!(roster.choose(at(1), A), Choice::Connect(_)));
    assert!(roster.verdict(until, A, (0, until)).is_some());
    let client: Rc<Fake> = Rc::default();
    roster.on_opened(at(301), A, client.clone());
    assert!(Rc::ptr_eq(&client, &taken(&mut roster, at(400), A)));
}
