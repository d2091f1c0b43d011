//! Limits a client's concurrent handshakes by the rule of [`Waiting`].

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use portable_atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::named::CONNECT_TIMEOUT;
use super::waiting::Waiting;

#[derive(Default)]
pub(super) struct Connects {
    next_id: AtomicU64,
    waiting: Mutex<Waiting<Arc<Notify>>>,
}

impl Connects {
    /// All attempts of a connection share its ID, so that a retry does not count as the newest.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Relaxed)
    }

    /// Runs `connect` once there is room for its handshake.
    pub(super) async fn run<T>(
        &self,
        id: u64,
        connect: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let (start, _place) = (Arc::new(Notify::new()), Place(self, id));
        self.update(|it| it.insert(id, start.clone()));
        let started = timeout(CONNECT_TIMEOUT, start.notified()).await;
        let why = "timed out behind other connections that wait for the server";
        started.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, why))?;
        let connected = connect.await?;
        self.update(|it| drop(it.on_answer(id, Instant::now())));
        Ok(connected)
    }

    fn update(&self, change: impl FnOnce(&mut Waiting<Arc<Notify>>)) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut waiting);
        let ids = waiting.poll(Instant::now()).into_iter();
        ids.filter_map(|id| waiting.announced(id))
            .for_each(|it| it.notify_one());
    }
}

/// Frees the place of an attempt that fails or is cancelled.
struct Place<'a>(&'a Connects, u64);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.update(|it| drop(it.remove(self.1)));
    }
}
