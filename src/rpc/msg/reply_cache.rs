//! The server's side of at-most-once execution: a reply cache (RFC 8881 s2.10.6.1).
//!
//! The server gives each connection a session with a new random ID. A call's key names a session,
//! one of its slots, and a sequence number. The call is executed only if the session is known and
//! the sequence number is new for that slot. A session never forgets a sequence number. Eviction
//! and restarts can therefore make a retry fail, but cannot execute a call twice.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_proto::crypto::PeerKey;
use bytes::Bytes;

use super::error::{Status, code};
use super::ext::IdemKey;
use super::session::Request;
use super::slots::SessionId;

/// One session may use at most `1 / SESSION_SHARE` of the cache's bytes, so that it cannot evict
/// all other responses.
const SESSION_SHARE: usize = 4;

/// The memory limits of [at-most-once execution](super::RpcServer::with_at_most_once).
///
/// At a limit, the oldest records are evicted. A retry whose record was evicted fails without being
/// executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AtMostOnceConfig {
    response_bytes: usize,
    closed_connections: usize,
}

impl Default for AtMostOnceConfig {
    fn default() -> Self {
        AtMostOnceConfig {
            response_bytes: 64 << 20,
            closed_connections: 4_096,
        }
    }
}

impl AtMostOnceConfig {
    /// Sets the maximum total size of stored responses. One connection may use a quarter of it, and
    /// a response larger than that quarter is not stored. Default 64 MiB.
    #[must_use]
    pub fn with_response_bytes(mut self, bytes: usize) -> Self {
        self.response_bytes = bytes;
        self
    }

    /// Sets how many closed connections keep their records of executed calls. Each connection has
    /// at most 256 records. Default 4,096.
    #[must_use]
    pub fn with_closed_connections(mut self, connections: usize) -> Self {
        self.closed_connections = connections;
        self
    }
}

/// The authenticated identity of a connection. Only the same identity can use its session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Owner {
    pub(super) key: Option<PeerKey>,
    /// The name that the peer is required to have, or empty.
    pub(super) node: Bytes,
}

/// One server's records of executed calls and their responses. Clones share the records.
#[derive(Clone)]
pub(super) struct ReplyCache(Arc<Mutex<Table>>);

impl ReplyCache {
    pub(super) fn new(config: AtMostOnceConfig) -> Self {
        ReplyCache(Arc::new(Mutex::new(Table {
            config,
            ..Table::default()
        })))
    }

    /// Creates the session of a new connection.
    ///
    /// # Errors
    /// If the system's random generator fails.
    pub(super) fn register(&self, owner: Owner) -> io::Result<Arc<Registration>> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(io::Error::other)?;
        let (id, _) = SessionId::split(u128::from_ne_bytes(random));
        let session = Records {
            owner: owner.clone(),
            ..Records::default()
        };
        self.lock().sessions.insert(id, session);
        let cache = self.clone();
        Ok(Arc::new(Registration { cache, id, owner }))
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection's access to the reply cache. Once this is dropped, the records of the connection's
/// calls can be evicted.
pub(super) struct Registration {
    cache: ReplyCache,
    id: SessionId,
    owner: Owner,
}

/// What a server does with a call.
pub(super) enum Admission {
    /// Run the handler, and record its result if there is an [`Execution`].
    Execute(Option<Execution>),
    /// Send this result without running the handler.
    Replay(Result<Bytes, Status>),
}

impl Registration {
    pub(super) fn id(&self) -> SessionId {
        self.id
    }

    /// Decides whether to execute a call. Without a registration or a key, nothing is recorded.
    pub(super) fn admit(registration: Option<&Self>, request: &Request) -> Admission {
        let (Some(Self { cache, owner, .. }), Some(key)) = (registration, request.ext.idem) else {
            return Admission::Execute(None);
        };
        let known = cache.lock().begin(owner, &key, request.method);
        match known {
            Some(result) => Admission::Replay(result),
            None => Admission::Execute(Some(Execution {
                cache: cache.clone(),
                key,
                outcome: State::Discarded,
            })),
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.cache.lock().close(self.id);
    }
}

/// A call whose handler is running. If it is dropped without `finish`, the call is recorded as
/// executed, with no stored response.
pub(super) struct Execution {
    cache: ReplyCache,
    key: IdemKey,
    outcome: State,
}

impl Execution {
    /// Records the handler's result. The response is copied, so that the cache does not keep alive
    /// a larger allocation that the response is a slice of.
    pub(super) fn finish(mut self, result: Result<&Bytes, &Status>) {
        let bytes_max = self.cache.lock().session_bytes_max();
        self.outcome = match result {
            Ok(body) if body.len() > bytes_max => State::Discarded,
            Ok(body) => State::Done(Ok(Bytes::copy_from_slice(body))),
            Err(status) if !status.maybe_executed() => State::Refused,
            Err(status) => State::Done(Err(Status {
                text: status.short_text().to_owned(),
                ..*status
            })),
        };
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, State::Discarded);
        self.cache.lock().finish(&self.key, outcome);
    }
}

#[derive(Default)]
struct Table {
    config: AtMostOnceConfig,
    sessions: BTreeMap<SessionId, Records>,
    /// The sessions of closed connections in eviction order: unused ones first, then the oldest.
    closed: BTreeMap<(bool, u64), SessionId>,
    /// The slots that hold response bytes, oldest first.
    stored: BTreeMap<u64, (SessionId, u8)>,
    bytes: usize,
    /// The latest value of the counter that orders the keys of `closed` and `stored` by age. The
    /// first key gets 1.
    counter: u64,
}

/// The records of the calls whose idempotency keys were issued for one connection (its session).
#[derive(Default)]
struct Records {
    owner: Owner,
    slots: BTreeMap<u8, Record>,
    bytes: usize,
}

/// The record of the latest call in one slot of a session. A slot carries one call at a time.
struct Record {
    seq: u64,
    method: u16,
    state: State,
    /// The record's key in [`Table::stored`], while it holds response bytes.
    stored_at: u64,
}

enum State {
    Running,
    /// The handler had no effect, so the call may run again.
    Refused,
    Done(Result<Bytes, Status>),
    /// The call was executed, and its response is not stored.
    Discarded,
}

impl State {
    fn bytes(&self) -> usize {
        match self {
            State::Done(Ok(body)) => body.len(),
            State::Done(Err(status)) => status.text.len(),
            _ => 0,
        }
    }
}

impl Table {
    fn session_bytes_max(&self) -> usize {
        self.config.response_bytes / SESSION_SHARE
    }

    /// Returns the reply to a call that must not be executed, or records the call as running.
    fn begin(
        &mut self,
        owner: &Owner,
        key: &IdemKey,
        method: u16,
    ) -> Option<Result<Bytes, Status>> {
        let refuse = |code, text| Some(Err(Status::refused(code, text)));
        let (id, slot) = SessionId::split(key.client);
        let Some(session) = self.sessions.get(&id).filter(|it| it.owner == *owner) else {
            let why = "unknown idempotency key: the server has restarted, has evicted the record, \
                       or did not issue the key to this client; the call may have been executed";
            return refuse(code::SESSION_EXPIRED, why);
        };
        if let Some(record) = session.slots.get(&slot).filter(|it| it.seq >= key.seq) {
            if record.seq > key.seq || record.method != method {
                return refuse(code::STALE, "the idempotency key was used for another call");
            }
            match &record.state {
                State::Refused => {}
                State::Running => return refuse(code::IN_PROGRESS, "the call is still running"),
                State::Done(result) => return Some(result.clone()),
                State::Discarded => {
                    let why = "the call was executed, but its response is not stored";
                    return refuse(code::SESSION_EXPIRED, why);
                }
            }
        }
        self.discard(id, slot);
        let record = Record {
            seq: key.seq,
            method,
            state: State::Running,
            stored_at: 0,
        };
        let session = self.sessions.get_mut(&id).expect("found above");
        session.slots.insert(slot, record);
        None
    }

    /// Records a call's outcome, unless its session was evicted or the client has reused the call's
    /// slot for a later call.
    fn finish(&mut self, key: &IdemKey, outcome: State) {
        let (id, slot) = SessionId::split(key.client);
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        let Some(record) = session.slots.get_mut(&slot).filter(|it| it.seq == key.seq) else {
            return;
        };
        let bytes = outcome.bytes();
        record.state = outcome;
        if bytes == 0 {
            return;
        }
        self.counter += 1;
        record.stored_at = self.counter;
        self.stored.insert(self.counter, (id, slot));
        session.bytes += bytes;
        self.bytes += bytes;
        while let Some((id, slot)) = self.next_to_evict(id) {
            self.discard(id, slot);
        }
    }

    /// Returns the slot whose response to evict next, if a limit is exceeded. If session `id` is
    /// over its own limit, that is its oldest response. Otherwise it is the oldest in the table.
    fn next_to_evict(&self, id: SessionId) -> Option<(SessionId, u8)> {
        let session = self.sessions.get(&id)?;
        if session.bytes > self.session_bytes_max() {
            let stored = session.slots.iter().filter(|(_, it)| it.state.bytes() > 0);
            let (slot, _) = stored.min_by_key(|(_, it)| it.stored_at)?;
            return Some((id, *slot));
        }
        let (_, oldest) = self.stored.first_key_value()?;
        (self.bytes > self.config.response_bytes).then_some(*oldest)
    }

    /// Frees the response stored in a session's slot. The slot keeps its sequence number, so that
    /// the call is not executed again.
    fn discard(&mut self, id: SessionId, slot: u8) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if let Some(record) = session.slots.get_mut(&slot) {
            let bytes = std::mem::replace(&mut record.state, State::Discarded).bytes();
            self.stored.remove(&record.stored_at);
            session.bytes -= bytes;
            self.bytes -= bytes;
        }
    }

    fn close(&mut self, id: SessionId) {
        let is_used = self
            .sessions
            .get(&id)
            .is_some_and(|it| !it.slots.is_empty());
        self.counter += 1;
        self.closed.insert((is_used, self.counter), id);
        if self.closed.len() <= self.config.closed_connections {
            return;
        }
        let oldest = self.closed.pop_first();
        if let Some(session) = oldest.and_then(|(_, id)| self.sessions.remove(&id)) {
            self.bytes -= session.bytes;
            for record in session.slots.values() {
                self.stored.remove(&record.stored_at);
            }
        }
    }
}

#[cfg(test)]
mod tests;
