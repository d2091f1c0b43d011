//! Tests that the memory of nodes stays flat under load.

use std::env;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct_kv::KvClient;
use aqueduct_testkit::memory::resident_kib;
use aqueduct_testkit::tier;
use tokio::task::JoinSet;

use super::nodes::Processes;

const SOAK: &str = "KV_SOAK";

/// Returns a process's resident memory in KiB.
fn resident(process: &Child) -> u64 {
    resident_kib(process.id()).expect("/proc lists the node")
}

/// Overwrites a thousand records in a loop, until `stop` is set.
async fn overwrite(client: KvClient, stop: Arc<AtomicBool>) -> usize {
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        let key = format!("soak/{}", written % 1_000);
        client.put(key, vec![b'x'; 100]).await.unwrap();
        written += 1;
    }
    written
}

/// Snapshots and log purges run throughout. Each node's peak memory in the second half of the test
/// must be close to its peak in the first half.
#[test]
fn r22_memory_stays_flat_under_load() {
    let _shared = crate::solo::share_machine();
    let seconds = env::var(SOAK).map_or(tier(2, 10), |seconds| seconds.parse().unwrap());
    tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(async move {
            let processes = Processes::start(3);
            let stop = Arc::new(AtomicBool::new(false));
            let mut clients = JoinSet::new();
            for _ in 0..8 {
                clients.spawn(overwrite(processes.client().await, stop.clone()));
            }
            let mut most = [[0_u64; 3]; 2];
            for tenth in 0..10 {
                tokio::time::sleep(Duration::from_secs(seconds) / 10).await;
                let now: Vec<_> = processes.nodes.iter().map(resident).collect();
                println!("{now:?} KiB after {}0 %", tenth + 1);
                let half = &mut most[tenth / 5];
                half.iter_mut()
                    .zip(now)
                    .for_each(|(most, now)| *most = now.max(*most));
            }
            stop.store(true, Ordering::Relaxed);
            let written: usize = clients.join_all().await.into_iter().sum();
            println!("{written} writes");
            for (first, second) in most[0].iter().zip(most[1]) {
                assert!(second <= first * 5 / 4 + (16 << 10), "{most:?} KiB");
            }
        });
}
