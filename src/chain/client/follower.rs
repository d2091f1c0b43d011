//! The task that keeps a client's membership up to date.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aqueduct_kv::{ClientConfig, KvClient, KvError};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{PAUSE_MAX, PAUSE_MIN};
use crate::control::{Control, View, needs_new_client};
use crate::membership::Chain;
use crate::peers::Peers;

/// Where a chain's record is.
pub(super) struct Plane {
    pub(super) addresses: Vec<String>,
    pub(super) config: ClientConfig,
    pub(super) name: String,
}

impl Plane {
    pub(super) fn connect(&self) -> Result<Control, KvError> {
        let kv = KvClient::without_session(self.addresses.clone(), self.config.clone())?;
        Ok(Control::new(kv, &self.name))
    }
}

pub(super) struct Follower {
    pub(super) plane: Plane,
    pub(super) machine: &'static str,
    pub(super) publish: watch::Sender<Arc<Chain>>,
    pub(super) is_replaced: Arc<AtomicBool>,
    pub(super) peers: Arc<Peers>,
}

impl Follower {
    /// Publishes each membership after the revision `rev`. It may move to another control plane,
    /// because the chain's ID tells whether the record there is that of the same chain.
    pub(super) async fn run(self, mut control: Control, rev: u64) {
        control.changed(rev).await;
        loop {
            match control.read().await {
                Ok(view) => {
                    self.adopt(&view);
                    sleep(PAUSE_MIN).await;
                    control.changed(view.rev).await;
                }
                Err(error) => {
                    if needs_new_client(&error) {
                        control = self.plane.connect().unwrap_or(control);
                    }
                    sleep(PAUSE_MAX).await;
                }
            }
        }
    }

    fn adopt(&self, view: &View) {
        let Ok(Some(chain)) = view.chain(self.machine) else {
            return;
        };
        let is_replaced = chain.id != self.publish.borrow().id;
        self.is_replaced.store(is_replaced, Ordering::Relaxed);
        if !is_replaced {
            self.peers.retain(&chain);
            self.publish.send_replace(Arc::new(chain));
        }
    }
}
