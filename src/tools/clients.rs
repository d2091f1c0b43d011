//! A server's open connections. It ends those of a removed key or a dead process, and silent ones at
//! its limit.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use aqueduct::Stream;
use aqueduct::protocol::crypto::PeerKey;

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
    start: Instant,
    open: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    by_id: BTreeMap<usize, Client>,
    /// The `heard_at` and ID of each connection, indexed by `has_visitor`.
    by_silence: [BTreeSet<(Duration, usize)>; 2],
}

struct Client {
    stream: Stream,
    peer: SocketAddr,
    /// Whether the connection carries an anonymous visitor of a public port.
    has_visitor: bool,
    /// The ID of the client's process, if it has sent one.
    run: Option<u128>,
    /// When the peer was last known to be there. It may have been heard since.
    heard_at: Duration,
    /// See [`Admitted::drop_on_removal`].
    guard: Option<Box<dyn Send>>,
}

/// Keeps a connection in its [`Clients`] until it is dropped.
pub struct Admitted {
    clients: Arc<Clients>,
    id: usize,
}

impl Clients {
    #[expect(clippy::disallowed_methods, reason = "a program measures real time")]
    pub fn new(
        find: impl Fn(&PeerKey) -> Option<String> + Send + Sync + 'static,
        log: impl Fn(&str) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Clients {
            find: Box::new(find),
            log: Box::new(log),
            next_id: AtomicUsize::new(0),
            start: Instant::now(),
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
            run: None,
            heard_at: self.start.elapsed(),
            guard: None,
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
        let mut open = self.open();
        let clients = open.by_id.iter();
        let ended = clients.filter(|(_, it)| self.end_if_removed(&it.stream, it.peer));
        for id in Vec::from_iter(ended.map(|(id, _)| *id)) {
            open.remove(id);
        }
    }

    /// Resets the connections of a client's process with `code`, and returns their number. What they
    /// have received can still be read, so they keep their places, and count as silent.
    pub fn end_run(&self, run: u128, code: u16) -> usize {
        let mut count = 0;
        for client in self.open().by_id.values_mut() {
            if client.run.take_if(|it| *it == run).is_some() {
                client.stream.abort(code);
                count += 1;
            }
        }
        count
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
        self.evict(silence, false)
    }

    /// Like [`Clients::make_room`], but resets only the connection of another visitor.
    pub fn make_room_for_visitor(&self, silence: Duration) -> bool {
        self.evict(silence, true)
    }

    fn evict(&self, silence: Duration, only_visitors: bool) -> bool {
        let silent = self
            .open()
            .take_silent(self.start.elapsed(), silence, only_visitors);
        let Some((time, Client { stream, peer, .. })) = silent else {
            return false;
        };
        stream.abort(0);
        (self.log)(&format!(
            "{peer}: reset after {time:.0?} of silence, to make room"
        ));
        true
    }

    fn open(&self) -> MutexGuard<'_, Table> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn insert(&mut self, id: usize, client: Client) {
        self.by_silence[usize::from(client.has_visitor)].insert((client.heard_at, id));
        self.by_id.insert(id, client);
    }

    fn remove(&mut self, id: usize) -> Option<Client> {
        let client = self.by_id.remove(&id)?;
        self.by_silence[usize::from(client.has_visitor)].remove(&(client.heard_at, id));
        Some(client)
    }

    /// Removes the connection that has been silent longest, if that is at least `silence`.
    ///
    /// Querying an idle stream unpacks it. So a stream is queried only once it may have been silent
    /// for long enough, however many connections are refused meanwhile.
    fn take_silent(
        &mut self,
        now: Duration,
        silence: Duration,
        only_visitors: bool,
    ) -> Option<(Duration, Client)> {
        let latest = now.checked_sub(silence)?;
        loop {
            let sets = self.by_silence.iter().skip(usize::from(only_visitors));
            let oldest = sets.filter_map(BTreeSet::first).min();
            let (_, id) = *oldest.filter(|it| it.0 <= latest)?;
            let client = self.remove(id)?;
            let time = client.stream.info().since_heard;
            // `now` is fixed, so a second query of a silent stream ends the loop.
            let heard_at = now.saturating_sub(time);
            if heard_at <= client.heard_at {
                return Some((time, client));
            }
            self.insert(id, Client { heard_at, ..client });
        }
    }
}

impl Admitted {
    /// Records the process that has opened the connection.
    pub fn set_run(&self, run: u128) {
        if let Some(client) = self.clients.open().by_id.get_mut(&self.id) {
            client.run = Some(run);
        }
    }

    /// Drops `guard` once the connection has lost its place or its key. A connection that has failed
    /// already cannot learn that from a reset.
    pub fn drop_on_removal(&self, guard: impl Send + 'static) {
        if let Some(client) = self.clients.open().by_id.get_mut(&self.id) {
            client.guard = Some(Box::new(guard));
        }
    }

    /// Records that the connection carries an anonymous visitor.
    pub fn mark_visitor(&self) {
        let mut open = self.clients.open();
        if let Some(mut client) = open.remove(self.id) {
            client.has_visitor = true;
            open.insert(self.id, client);
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.clients.open().remove(self.id);
    }
}
