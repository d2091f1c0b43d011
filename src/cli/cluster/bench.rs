//! Times the calls of concurrent clients.

use std::error::Error;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::output::{Done, Output};

pub(crate) const VALUE: &[u8] = &[b'x'; 100];
/// How many keys each client writes in turn.
const KEYS: usize = 100;

/// Lets each client repeat `call` for this long, and prints the rate and the latency of these `kind`
/// of calls. `call` gets the client's number, and a key to write.
pub(crate) async fn run<C, F, E>(
    clients: &[C],
    (seconds, kind): (u64, &str),
    call: impl Fn(C, usize, String) -> F + Copy + Send + 'static,
    out: Output,
) -> Done
where
    C: Clone + Send + 'static,
    F: Future<Output = Result<(), E>> + Send,
    E: Error + Send + 'static,
{
    let (start, mut tasks) = (Instant::now(), JoinSet::new());
    for (number, client) in clients.iter().cloned().enumerate() {
        tasks.spawn(async move {
            let mut times = Vec::new();
            while start.elapsed() < Duration::from_secs(seconds) {
                let (begin, key) = (
                    Instant::now(),
                    format!("bench/{number}/{}", times.len() % KEYS),
                );
                let calling = call(client.clone(), number, key);
                calling.await?;
                times.push(begin.elapsed());
            }
            Ok::<_, E>(times)
        });
    }
    let mut times = Vec::new();
    for task in tasks.join_all().await {
        times.extend(task?);
    }
    times.sort_unstable();
    let rate = u64::try_from(times.len())? / seconds.max(1);
    let percentile = |percent| times.get(times.len() * percent / 100).copied();
    let [p50, p99] = [50, 99].map(|percent| percentile(percent).unwrap_or_default());
    let object = json!({
        format!("{kind}_per_second"): rate,
        "p50_seconds": p50.as_secs_f64(),
        "p99_seconds": p99.as_secs_f64(),
    });
    out.print(
        format!("{rate} {kind}/s, p50 {p50:.2?}, p99 {p99:.2?}"),
        object,
    )
}
