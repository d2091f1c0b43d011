//! A server's open connections. It ends those of a removed key, and silent ones at its limit.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aqueduct::Stream;
use aqueduct::crypto::PeerKey;

/// The reset code for a client whose key is no longer allowed.
pub const KEY_REMOVED: u16 = 259;
/// What a client reports for [`KEY_REMOVED`].
pub const KEY_REMOVED_TEXT: &str = "the server no longer allows this key";

/// Returns how to name a key in the log, or `None` if it is not allowed.
type Find = dyn Fn(&PeerKey) -> Option<String> + Send + Sync;

pub struct Clients {
    find: Box<Find>,
    log: Box<dyn Fn(&str) + Send + Sync>,
    next_id: AtomicUsize,
    open: Mutex<BTreeMap<usize, Client>>,
}

struct Client {
    stream: Stream,
    peer: SocketAddr,
    /// Whether the connection carries an anonymous visitor of a public port.
    has_visitor: bool,
}

/// Keeps a connection in its [`Clients`] until it is dropped.
pub struct Admitted {
    clients: Arc<Clients>,
    id: usize,
}

impl Clients {
    pub fn new(
        find: impl Fn(&PeerKey) -> Option<String> + Send + Sync + 'static,
        log: impl Fn(&str) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Clients {
            find: Box::new(find),
            log: Box::new(log),
            next_id: AtomicUsize::new(0),
            open: Mutex::default(),
        })
    }

    /// Registers an accepted connection, and logs its key. Resets it instead if the key was removed
    /// after the handshake.
    pub fn admit(self: &Arc<Self>, stream: &Stream, peer: SocketAddr) -> Option<Admitted> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let client = Client {
            stream: stream.try_clone().ok()?,
            peer,
            has_visitor: false,
        };
        // Register before the check, so that a concurrent removal cannot miss the connection.
        self.open().insert(id, client);
        let clients = self.clone();
        let admitted = Admitted { clients, id };
        if self.end_if_removed(stream, peer) {
            return None;
        }
        if let Some(key) = stream.peer_key().and_then(|it| (self.find)(&it)) {
            (self.log)(&format!("{peer}: accepted key {key}"));
        }
        Some(admitted)
    }

    /// Resets the connections whose keys are no longer allowed.
    pub fn end_removed(&self) {
        self.open()
            .retain(|_, it| !self.end_if_removed(&it.stream, it.peer));
    }

    fn end_if_removed(&self, stream: &Stream, peer: SocketAddr) -> bool {
        let Some(key) = stream.peer_key().filter(|key| (self.find)(key).is_none()) else {
            return false;
        };
        stream.abort(KEY_REMOVED);
        (self.log)(&format!("{peer}: reset, because key {key} was removed"));
        true
    }

    /// Resets the connection that has been silent longest, if that is at least `silence`. Returns
    /// whether there was one.
    pub fn make_room(&self, silence: Duration) -> bool {
        self.evict(silence, |_| true)
    }

    /// Like [`Clients::make_room`], but resets only the connection of another visitor.
    pub fn make_room_for_visitor(&self, silence: Duration) -> bool {
        self.evict(silence, |it| it.has_visitor)
    }

    fn evict(&self, silence: Duration, may_evict: fn(&Client) -> bool) -> bool {
        let mut open = self.open();
        let candidates = open.iter().filter(|(_, it)| may_evict(it));
        let silences = candidates.map(|(id, it)| (it.stream.info().since_heard, *id));
        let longest = silences.max().filter(|(time, _)| *time >= silence);
        let Some((time, Client { stream, peer, .. })) =
            longest.and_then(|(time, id)| Some((time, open.remove(&id)?)))
        else {
            return false;
        };
        stream.abort(0);
        (self.log)(&format!(
            "{peer}: reset after {time:.0?} of silence, to make room"
        ));
        true
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<usize, Client>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Admitted {
    /// Records that the connection carries an anonymous visitor.
    pub fn mark_visitor(&self) {
        if let Some(client) = self.clients.open().get_mut(&self.id) {
            client.has_visitor = true;
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.clients.open().remove(&self.id);
    }
}
