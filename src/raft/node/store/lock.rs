//! Locks a mutex for a future that its task may stop polling, as the body of a `select!` loop does.
//!
//! tokio's mutex is first in, first out. It would pass to such a future, and stay there.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

/// How long the lock first waits to be picked up. That doubles for a caller that has missed it.
const OFFER_MIN: Duration = Duration::from_millis(1);

/// Waits for the lock in a task, which takes it back unless the caller picks it up soon.
pub(super) async fn lock_while_polled<T: Send + 'static>(
    mutex: &Arc<Mutex<T>>,
) -> OwnedMutexGuard<T> {
    let take = |slot: &std::sync::Mutex<Option<_>>| {
        slot.lock().unwrap_or_else(PoisonError::into_inner).take()
    };
    let mut offer = OFFER_MIN;
    loop {
        if let Ok(guard) = mutex.clone().try_lock_owned() {
            return guard;
        }
        let (mutex, (caller, offered)) = (mutex.clone(), oneshot::channel());
        tokio::spawn(async move {
            let slot = Arc::new(std::sync::Mutex::new(Some(mutex.lock_owned().await)));
            if caller.send(slot.clone()).is_ok() {
                tokio::time::sleep(offer).await;
            }
            take(&slot);
        });
        if let Some(guard) = offered.await.ok().and_then(|slot| take(&slot)) {
            return guard;
        }
        offer = offer.saturating_mul(2);
    }
}
