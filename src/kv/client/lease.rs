//! Client-side leases ([`Lease`]) and locks ([`LockGuard`]), which expire if their holder dies.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aqueduct_net::system_clock::boot;
use aqueduct_proto::time::Time;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{ClientShared, KvClient, KvError, unexpected};
use crate::answer::{Answer, Versioned};
use crate::command::{Cmd, Request};
use crate::events::Event;
use crate::lease::LeaseView;
use crate::protocol::{Consistency, Renew};
use crate::recipe::{LockState, Mutex as Recipe};

/// The interval at which the renewal task checks the clock, to detect a system suspend.
const CLOCK_CHECK: Duration = Duration::from_millis(500);

/// A lease that is renewed until it is dropped.
///
/// **It can be lost at any time.** Check [`Lease::is_held`] before acting, and use fencing tokens.
///
/// Only the leader tracks deadlines. A lease never expires early, but may expire late, whatever
/// timeouts the nodes use:
///
/// * A new leader restarts every TTL. With one failover, a lease lasts at most twice its TTL plus
///   the failover time.
/// * A renewal needs a majority, and an expired lease is not renewed.
/// * The holder counts 90% of the TTL from when it *sent* the request, which tolerates 5% drift in
///   each clock.
///
/// A holder that is cut off thus learns of its loss a tenth of the TTL before the lease can expire.
/// If the lease is revoked, the holder learns that only at its next renewal.
#[derive(Debug)]
pub struct Lease {
    id: u64,
    client: KvClient,
    view: Arc<Mutex<LeaseView>>,
    is_lost: watch::Receiver<bool>,
    task: JoinHandle<()>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl KvClient {
    /// Acquires a lease with this TTL, and renews it in the background.
    ///
    /// # Errors
    /// [`KvError`].
    ///
    /// # Cancel safety
    /// If cancelled, a lease that was already granted expires after its TTL.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, KvError> {
        let sent_at = boot();
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let id = match self.execute(Cmd::LeaseGrant { ttl_ms }).await? {
            Answer::Granted { id } => id,
            other => return Err(unexpected(other)),
        };
        let view = Arc::new(Mutex::new(LeaseView::new(ttl, sent_at)));
        let (lost, is_lost) = watch::channel(false);
        let shared = Arc::clone(&self.shared);
        let task = tokio::spawn(renew_until_lost(shared, id, Arc::clone(&view), lost));
        Ok(Lease {
            id,
            client: self.clone(),
            view,
            is_lost,
            task,
        })
    }

    /// Restarts the TTL of a lease that [`Cmd::LeaseGrant`] created.
    ///
    /// # Errors
    /// [`KvError::NotHeld`] if the lease has ended, or another [`KvError`].
    ///
    /// # Cancel safety
    /// A cancelled renewal may have been applied, and is safe to repeat.
    pub async fn renew_lease(&self, id: u64) -> Result<(), KvError> {
        let is_renewed = self.shared.renew(Renew::Lease(id)).await?;
        is_renewed.then_some(()).ok_or(KvError::NotHeld)
    }

    /// Acquires a named lock, waiting in first-come order.
    ///
    /// # Errors
    /// [`KvError::NotHeld`] if the lease is lost while waiting, or another [`KvError`].
    ///
    /// # Cancel safety
    /// After cancelling, the queue entry or lock is released when its lease expires.
    pub async fn lock(&self, name: &str, ttl: Duration) -> Result<LockGuard, KvError> {
        let lease = self.lease(ttl).await?;
        let owner = format!("{:032x}", self.shared.client);
        let recipe = Recipe::lock(name, owner, lease.id);
        self.acquire(recipe, lease).await
    }

    /// Waits to become the leader of a group. `me` is the name to publish as the leader's.
    ///
    /// # Errors
    /// As [`KvClient::lock`].
    ///
    /// # Cancel safety
    /// As [`KvClient::lock`].
    pub async fn campaign(
        &self,
        name: &str,
        me: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<LockGuard, KvError> {
        let lease = self.lease(ttl).await?;
        let recipe = Recipe::leadership(name, me, lease.id);
        self.acquire(recipe, lease).await
    }

    async fn acquire(&self, recipe: Recipe, lease: Lease) -> Result<LockGuard, KvError> {
        let token = tokio::select! {
            token = self.wait_for_lock(&recipe) => token?,
            () = lease.lost() => return Err(KvError::NotHeld),
        };
        // After a pause, the response may be read before the renewal task notices the loss.
        if !lease.is_held() {
            return Err(KvError::NotHeld);
        }
        Ok(LockGuard {
            recipe,
            lease,
            token,
        })
    }

    /// Joins the lock's queue, waits until this client holds the lock, and returns the fencing
    /// token.
    async fn wait_for_lock(&self, recipe: &Recipe) -> Result<u64, KvError> {
        let answer = self.execute(recipe.acquire()).await?;
        let position = recipe
            .queue_position(&answer)
            .ok_or_else(|| unexpected(answer))?;
        loop {
            let (queue, at) = self.queue(recipe).await?;
            match recipe.state(position, &queue) {
                LockState::Held { token } => return Ok(token),
                LockState::Behind { key, .. } => self.wait_for_deletion(key, at).await?,
                LockState::Lost => return Err(KvError::NotHeld),
            }
        }
    }

    /// Reads the lock's queue from a state that already includes this session's own queue entry.
    /// Also returns the revision at which the first page was read.
    async fn queue(&self, recipe: &Recipe) -> Result<(Vec<(Bytes, Versioned)>, u64), KvError> {
        let (mut queue, mut at) = (Vec::<(Bytes, Versioned)>::new(), None);
        loop {
            let after = queue.last().map(|(key, _)| key.clone());
            // A sequential read ensures that no page is older than the first, whichever node serves
            // it.
            let seen = Consistency::Sequential(self.token());
            let found = self.range(recipe.queue().clone(), after, seen).await?;
            // Keep the first page's revision, so that a watch that starts there also sees the
            // deletions made while later pages are read.
            let at = *at.get_or_insert(found.applied_index);
            queue.extend(found.records);
            if !found.has_more {
                return Ok((queue, at));
            }
        }
    }

    /// Waits until the key is deleted, or until the watch fails and the key may have been deleted.
    async fn wait_for_deletion(&self, key: Bytes, mut since: u64) -> Result<(), KvError> {
        loop {
            match self.watch(key.clone(), since).await {
                Ok((events, upto)) => {
                    let is_gone = |event: &Event| event.key == key && event.record.is_none();
                    if events.iter().any(is_gone) {
                        return Ok(());
                    }
                    since = upto;
                }
                // The events are compacted or no node is reachable, so the caller must read the
                // queue again.
                Err(KvError::Compacted | KvError::Unavailable { .. }) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

impl Lease {
    /// Returns the lease ID, for attaching keys.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns whether the lease is still held, according to the local clock.
    pub fn is_held(&self) -> bool {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        view.is_held(boot())
    }

    /// Waits until the lease is lost.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) {
        let mut is_lost = self.is_lost.clone();
        // An error means that the renewal task has ended, so the lease is lost in that case too.
        let _ = is_lost.wait_for(|is_lost| *is_lost).await;
    }

    /// Revokes the lease and deletes its keys.
    ///
    /// # Errors
    /// After an error, the lease expires by itself.
    ///
    /// # Cancel safety
    /// After cancelling, the lease expires by itself.
    pub async fn revoke(self) -> Result<(), KvError> {
        self.task.abort();
        let revoke = Request::without_session(Cmd::LeaseRevoke {
            id: self.id,
            term: None,
        });
        self.client.shared.write(&revoke).await?;
        Ok(())
    }
}

/// Renews a lease until it is lost.
async fn renew_until_lost(
    shared: Arc<ClientShared>,
    id: u64,
    view: Arc<Mutex<LeaseView>>,
    lost: watch::Sender<bool>,
) {
    let current_view = || *view.lock().unwrap_or_else(PoisonError::into_inner);
    while current_view().is_held(boot()) {
        let renewal = async {
            sleep_until(current_view().renew_at()).await;
            (boot(), shared.renew(Renew::Lease(id)).await)
        };
        let (sent_at, renewed) = tokio::select! {
            biased;
            () = sleep_until(current_view().lost_at()) => break,
            renewed = renewal => renewed,
        };
        let mut view = view.lock().unwrap_or_else(PoisonError::into_inner);
        match renewed {
            Ok(true) => view.on_renewed(boot(), sent_at),
            Ok(false) | Err(KvError::OtherFounding { .. }) => view.on_lost(),
            Err(_) => {}
        }
    }
    lost.send_replace(true);
}

/// Sleeps in short steps, because tokio's timers stop while the system is suspended, and the
/// lease's clock does not.
async fn sleep_until(at: Time) {
    while boot() < at {
        tokio::time::sleep((at - boot()).min(CLOCK_CHECK)).await;
    }
}

/// A guard for a lock or leadership, which is held for as long as its lease is.
#[derive(Debug)]
pub struct LockGuard {
    recipe: Recipe,
    lease: Lease,
    token: u64,
}

impl LockGuard {
    /// Returns the fencing token. Later holders have greater tokens.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lock's lease.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns whether the lock is still held, according to the local clock. The protected resource
    /// must still check the fencing token.
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// Returns the lock's command builder, to build transactions that apply only while the lock is
    /// held.
    pub fn recipe(&self) -> &Recipe {
        &self.recipe
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// After an error, it is released when its lease expires.
    ///
    /// # Cancel safety
    /// After cancelling, it is released when its lease expires.
    pub async fn release(self) -> Result<(), KvError> {
        let release = self.recipe.release(self.token);
        match self.lease.client.execute(release).await {
            // Revoking the lease deletes the key as well.
            Ok(_) | Err(KvError::SessionExpired) => {}
            Err(error) => return Err(error),
        }
        self.lease.revoke().await
    }
}
