use super::*;
use crate::msg::error::Status;
use crate::msg::ext::IdemKey;
use crate::msg::slots::SessionId;

const KEY: IdemKey = IdemKey {
    client: 1,
    seq: 1,
    ack_below: 1,
};

fn refused(code: u16) -> RpcError {
    RpcError::Remote(Status::refused(code, ""))
}

fn unknown() -> RpcError {
    RpcError::Unknown("cut".into())
}

fn not_sent() -> RpcError {
    RpcError::NotSent("nobody listens".into())
}

fn start(config: &PoolConfig, idem: Option<IdemKey>) -> Retry {
    let options = CallOptions {
        idem,
        ..CallOptions::default()
    };
    Retry::new(Time::ZERO, config, &options, 1)
}

/// Returns the start times of a call's attempts, each of which fails after `rtt`.
fn attempts(config: &PoolConfig, error: &RpcError, rtt: Duration) -> Vec<Duration> {
    let (mut retry, mut now, mut starts) = (start(config, Some(KEY)), Time::ZERO, Vec::new());
    loop {
        starts.push(now - Time::ZERO);
        assert!(starts.len() < 10_000, "the retries spin");
        let timeout = retry.start_attempt(now).timeout;
        assert_eq!(
            timeout,
            config.client.call_timeout.map(|it| it - (now - Time::ZERO))
        );
        now += rtt;
        match retry.on_error(now, error.clone()) {
            Ok(delay) => now += delay,
            Err(last) => {
                assert_eq!(last, *error);
                return starts;
            }
        }
    }
}

#[test]
fn default_retries_back_off_until_the_deadline() {
    let codes = [code::IN_PROGRESS, code::OVERLOADED, code::GOING_AWAY];
    for error in codes.map(refused).into_iter().chain([unknown()]) {
        let starts = attempts(&PoolConfig::default(), &error, Duration::ZERO);
        assert!((30..60).contains(&starts.len()), "{error}: {starts:?}");
        let last = starts.last().unwrap().as_millis();
        assert!((29_950..30_000).contains(&last), "{error}: {starts:?}");
        assert!(
            starts
                .windows(2)
                .all(|it| (it[1] - it[0]).as_millis() <= 1_200)
        );
    }
}

#[test]
fn explicit_retry_limit_is_respected() {
    for retries in [0, 3, 20] {
        let config = PoolConfig::default().with_retries_max(retries);
        let starts = attempts(&config, &refused(code::IN_PROGRESS), Duration::ZERO);
        assert_eq!(starts.len() - 1, usize::try_from(retries).unwrap());
    }
}

#[test]
fn call_without_deadline_retries_three_times() {
    let mut config = PoolConfig::default();
    config.client.call_timeout = None;
    assert_eq!(
        attempts(&config, &unknown(), Duration::ZERO),
        [Duration::ZERO; 4]
    );
}

#[test]
fn zero_backoff_does_not_spin() {
    let config = PoolConfig::default().with_backoff(Duration::ZERO, Duration::ZERO);
    assert!(attempts(&config, &not_sent(), Duration::ZERO).len() <= 6_004);
}

#[test]
fn last_retry_leaves_time_for_its_response() {
    let rtt = Duration::from_millis(300);
    let starts = attempts(&PoolConfig::default(), &refused(code::OVERLOADED), rtt);
    assert!(*starts.last().unwrap() + rtt < Duration::from_secs(30));
}

#[test]
fn only_unexecuted_or_keyed_calls_are_retried() {
    let late = RpcError::Deadline {
        maybe_executed: true,
    };
    let failed = |code| RpcError::Remote(Status::new(code, ""));
    let (reconnect, back_off) = (Some(Remedy::Reconnect), Some(Remedy::BackOff));
    for (error, without_key, with_key) in [
        (not_sent(), reconnect, reconnect),
        (refused(code::GOING_AWAY), reconnect, reconnect),
        (refused(code::OVERLOADED), back_off, back_off),
        (refused(code::UNKNOWN_METHOD), None, None),
        (refused(code::SESSION_EXPIRED), None, None),
        (failed(code::OVERLOADED), None, None),
        (late, None, None),
        (unknown(), None, reconnect),
        (failed(code::IN_PROGRESS), None, back_off),
    ] {
        assert_eq!(remedy(&error, false), without_key, "{error}");
        assert_eq!(remedy(&error, true), with_key, "{error}");
    }
}

#[test]
fn final_error_reports_that_earlier_attempt_may_have_run() {
    let mut retry = start(&PoolConfig::default(), Some(KEY));
    assert!(!retry.fail(not_sent()).maybe_executed());
    retry.on_error(Time::ZERO, unknown()).unwrap();
    for last in [not_sent(), unknown(), RpcError::Overloaded] {
        let error = retry.fail(last.clone());
        assert!(error.maybe_executed() && error.to_string().contains(&last.to_string()));
    }
}

#[test]
fn retry_keeps_idempotency_key_after_possible_execution() {
    let mut retry = start(&PoolConfig::default(), None);
    let mut attempt = |session: u128, error| {
        let slots = Slots::new(SessionId::split(session << 8).0);
        retry.assign_key(Some(&slots)).unwrap();
        let key = retry.start_attempt(Time::ZERO).idem.unwrap();
        retry.on_error(Time::ZERO, error).unwrap();
        key.client >> 8
    };
    assert_eq!(attempt(1, not_sent()), 1);
    assert_eq!(attempt(2, unknown()), 2);
    assert_eq!(attempt(3, not_sent()), 2);
    assert_eq!(attempt(4, unknown()), 2);
}
