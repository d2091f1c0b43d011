use super::*;

/// Runs the stall check once a second on a connection that holds `held` bytes. `done` maps each
/// second to the total progress by then. Returns, for each reported stall, the second of the report
/// and the time when the stall began.
fn reported_stalls(held: u64, seconds: u64, done: impl Fn(u64) -> u64) -> Vec<(u64, Time)> {
    let mut stall = StallState::Unwatched;
    (0..seconds)
        .filter_map(|second| {
            let progress = Progress {
                held,
                done: done(second),
            };
            let since = stall.check(Time::from_millis(second * 1_000), progress)?;
            Some((second, since))
        })
        .collect()
}

#[test]
fn stall_is_reported_once_after_eight_seconds() {
    assert_eq!(reported_stalls(1, 100, |_| 7), [(8, Time::ZERO)]);
}

#[test]
fn progress_below_minimum_rate_is_a_stall() {
    assert_eq!(
        reported_stalls(64 << 10, 100, |second| second),
        [(8, Time::ZERO)]
    );
    // 511 bytes per second is also a stall.
    assert_eq!(
        reported_stalls(64 << 10, 100, |s| s * 511),
        [(8, Time::ZERO)]
    );
}

#[test]
fn slow_link_counts_as_stalled_only_with_large_backlog() {
    // One datagram per second clears 512 KiB within ten minutes, but not 4 MiB.
    assert_eq!(
        reported_stalls(512 << 10, 3_600, |second| second * 1_100),
        []
    );
    assert_eq!(
        reported_stalls(4 << 20, 3_600, |second| second * 1_100).len(),
        1
    );
}

#[test]
fn needing_over_ten_minutes_to_drain_is_a_stall() {
    const HELD: u64 = 16 << 20;
    assert_eq!(
        reported_stalls(HELD, 3_600, |second| second * HELD / 599),
        []
    );
    assert_eq!(
        reported_stalls(HELD, 3_600, |second| second * HELD / 602).len(),
        1
    );
}

#[test]
fn steady_short_messages_are_not_a_stall() {
    assert_eq!(reported_stalls(10, 3_600, |second| second * 10), []);
}

#[test]
fn connection_without_buffered_data_needs_no_stall_check() {
    let mut stall = StallState::Unwatched;
    let at = |second: u64| Time::from_millis(second * 1_000);
    stall.check(at(0), Progress { held: 1, done: 0 });
    assert!(stall.is_watched());
    assert_eq!(stall.check(at(1), Progress { held: 0, done: 0 }), None);
    assert_eq!(stall, StallState::Unwatched);
}

#[test]
fn a_brief_pause_is_not_a_stall() {
    let mut stall = StallState::Unwatched;
    let stuck = Progress { held: 1, done: 0 };
    for millis in [0, 10, 500, 999, 1_000, 7_999] {
        assert_eq!(stall.check(Time::from_millis(millis), stuck), None);
    }
    let since = stall.check(Time::from_millis(8_000), stuck);
    assert_eq!(since, Some(Time::ZERO));
}

#[test]
fn stall_ends_only_after_minimum_bytes_of_progress() {
    let mut stall = StallState::Unwatched;
    let progress = |done| Progress {
        held: 64 << 10,
        done,
    };
    let at = |second: u64| Time::from_millis(second * 1_000);
    stall.check(at(0), progress(0));
    assert_eq!(stall.check(at(8), progress(0)), Some(at(0)));
    assert!(stall.is_stalled(0) && stall.is_stalled(1));
    assert!(stall.is_stalled(PROGRESS_MIN - 1) && !stall.is_stalled(PROGRESS_MIN));
    // One byte per second for an hour neither ends the stall nor reports it again.
    for second in 9..3_600 {
        assert_eq!(stall.check(at(second), progress(second)), None);
        assert!(stall.is_stalled(second) && stall.is_reported());
    }
    let required = 3_600 + PROGRESS_MIN;
    assert_eq!(stall.check(at(3_600), progress(required)), None);
    assert!(!stall.is_stalled(required));
    assert_eq!(stall.check(at(3_608), progress(required)), Some(at(3_600)));
}
