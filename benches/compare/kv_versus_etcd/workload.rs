//! The workloads, and the clients that run them.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::Outcome;
use crate::network::Network::{self, Distant, Loopback, Lossy};
use Keys::{Distinct, Leased, One};

/// No lease expires during a round.
pub(crate) const LEASE_SECONDS: u64 = 3_600;

pub(crate) const WORKLOADS: [Workload; 7] = [
    Workload::new("single", 1, Distinct, 100, Loopback),
    Workload::new("distinct", 64, Distinct, 100, Loopback),
    Workload::new("one-key", 64, One, 100, Loopback),
    Workload::new("leased", 64, Leased, 100, Loopback),
    Workload::new("leased-distant", 64, Leased, 100, Distant),
    Workload::new("lossy", 64, Distinct, 100, Lossy),
    Workload::new("lossy-large", 64, Distinct, 100_000, Lossy),
];

#[derive(Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) clients: usize,
    keys: Keys,
    value_bytes: usize,
    pub(crate) network: Network,
}

#[derive(Clone, Copy)]
enum Keys {
    /// Each client has 1,000 keys.
    Distinct,
    /// The same, under a lease for each client.
    Leased,
    /// All clients write the same key.
    One,
}

pub(crate) trait Client: Send + 'static {
    fn grant(&mut self) -> impl Future<Output = Outcome<u64>> + Send;

    fn put(
        &mut self,
        key: String,
        value: Vec<u8>,
        lease: Option<u64>,
    ) -> impl Future<Output = Outcome<()>> + Send;
}

impl Workload {
    const fn new(
        name: &'static str,
        clients: usize,
        keys: Keys,
        value_bytes: usize,
        network: Network,
    ) -> Self {
        Workload {
            name,
            clients,
            keys,
            value_bytes,
            network,
        }
    }

    pub(crate) async fn writes_per_second(
        self,
        clients: Vec<impl Client>,
        duration: Duration,
    ) -> Outcome<f64> {
        let prepare = |mut client| async move {
            let lease = match self.keys {
                Leased => Some(Client::grant(&mut client).await?),
                Distinct | One => None,
            };
            Ok((client, lease))
        };
        let clients = all(clients.into_iter().map(prepare)).await?;
        let start = Instant::now() + self.network.warm_up();
        let writers = clients.into_iter().enumerate();
        let writers = writers.map(|(number, (mut client, lease))| async move {
            let mut counted = 0_u32;
            for sequence in 0_u64.. {
                let key = match self.keys {
                    Distinct | Leased => format!("bench/{number}/{}", sequence % 1_000),
                    One => "bench".to_owned(),
                };
                client.put(key, vec![b'x'; self.value_bytes], lease).await?;
                match Instant::now().checked_duration_since(start) {
                    Some(elapsed) if elapsed >= duration => break,
                    Some(_) => counted += 1,
                    None => {}
                }
            }
            Ok(counted)
        });
        let writes: u32 = all(writers).await?.into_iter().sum();
        Ok(f64::from(writes) / duration.as_secs_f64())
    }
}

/// Runs the tasks concurrently, and fails if one of them does.
pub(crate) async fn all<T: Send + 'static>(
    tasks: impl Iterator<Item = impl Future<Output = Outcome<T>> + Send + 'static>,
) -> Outcome<Vec<T>> {
    let tasks: JoinSet<_> = tasks.collect();
    tasks.join_all().await.into_iter().collect()
}
