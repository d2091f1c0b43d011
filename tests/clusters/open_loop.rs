//! Calls that keep arriving faster than a slow path can serve them, in real time. The unit tests of
//! `CallWindow` cover the same rules in virtual time.

use std::net::SocketAddr;
use std::time::Duration;

use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const VALUE: &[u8] = &[7; 1_000];
/// The number of clients, and their load in percent of the capacity. The calls of one client wait
/// mostly in that client, and those of many in the cluster.
const CASES: [(usize, u32); 3] = [(1, 150), (4, 500), (32, 150)];
/// The values that the path carries in one timeout.
const CAPACITY: u32 = 360;
/// The length of the overload, in timeouts. Only its second half is checked.
const PERIODS: u32 = 14;

pub(crate) fn slow_path(to: SocketAddr) -> Relay {
    let path = Impairments {
        rate: 200_000,
        ..Impairments::default()
    };
    Relay::start(to, path)
}

/// Runs all cases at once, and no other test beside them.
pub(crate) fn check_cases<F: Future<Output = bool> + Send + 'static>(case: fn((usize, u32)) -> F) {
    crate::solo::run_alone(async move {
        let results = JoinSet::from_iter(CASES.map(case)).join_all().await;
        assert!(!results.contains(&false));
    });
}

/// Returns whether calls that succeed in time use at least half of the capacity, which allows for a
/// busy host, and whether a burst succeeds after the overload.
pub(crate) async fn keeps_goodput<C: Clone, F: Future<Output = bool> + Send + 'static>(
    clients: &[C],
    percent: u32,
    call: impl Fn(C, u32) -> F,
) -> bool {
    let (offered, start, mut calls) = (CAPACITY * percent / 100, Instant::now(), JoinSet::new());
    for (number, client) in (0..offered * PERIODS).zip(clients.iter().cycle()) {
        sleep_until(start + TIMEOUT * number / offered).await;
        let (call, begun) = (call(client.clone(), number), Instant::now());
        calls.spawn(async move {
            let is_good = timeout(TIMEOUT * 2, call).await == Ok(true);
            (is_good && begun.elapsed() <= TIMEOUT).then_some(number / offered)
        });
    }
    let mut good = [0; PERIODS as usize];
    for period in calls.join_all().await.into_iter().flatten() {
        good[period as usize] += 1;
    }
    let count = clients.len();
    println!("{count} clients at {percent}% of {CAPACITY}: {good:?} successes per timeout");
    let burst = (0..CAPACITY / 8).map(|number| call(clients[0].clone(), number));
    let has_recovered = !JoinSet::from_iter(burst).join_all().await.contains(&false);
    has_recovered && good[good.len() / 2..].iter().sum::<u32>() >= CAPACITY * PERIODS / 4
}
