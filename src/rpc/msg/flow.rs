//! Bodies in pieces: whose turn it is to send, and how much may be sent.
//!
//! Every body and the connection as a whole have a window, as the stream below has one: a body that its reader does not
//! take holds up neither the other bodies nor the small frames between them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// The initial flow-control window of one body, in bytes.
pub const BODY_WINDOW: u64 = 1 << 20;
/// The initial flow-control window of all bodies in one direction, in bytes.
pub const CONNECTION_WINDOW: u64 = 8 << 20;
/// The largest window of one body, in bytes.
pub const BODY_WINDOW_MAX: u64 = 32 << 20;
/// What a body with more than a chunk under way leaves of the connection's window: so much is for those that have less. Whoever is not
/// read holds up his own body, and no short answer.
const RESERVE: u64 = CONNECTION_WINDOW / 4;
/// What it leaves beside that for each older one that has something to send: handlers are begun in the order of their calls, so the
/// youngest may have none yet that reads them, and must not take the room of those that have.
const SHARE: u64 = CONNECTION_WINDOW / 64;
/// For no more than so many.
const SHARES_MAX: u64 = 32;
/// Bytes of a body in one frame: others need not wait for longer.
pub(super) const CHUNK_BYTES: usize = 16 << 10;
/// Bytes of a body that wait to be sent before its writer has to.
const QUEUE_BYTES: usize = 256 << 10;

/// A piece of a body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Piece {
    Chunk(Bytes),
    End,
}

/// Bodies on their way out: one piece of each in turn.
#[derive(Debug)]
pub(super) struct Outbox {
    bodies: BTreeMap<u64, Body>,
    /// Bodies that have something to send, in order; each at most once.
    turns: VecDeque<u64>,
    /// What the connection's window allows.
    credit: u64,
    /// Bytes of all bodies that wait.
    queued: usize,
}

#[derive(Debug)]
struct Body {
    pieces: VecDeque<Bytes>,
    queued: usize,
    has_ended: bool,
    credit: u64,
    /// The most credit that it ever had: the peer's window is no narrower.
    window: u64,
    has_turn: bool,
}

impl Body {
    fn has_little_under_way(&self) -> bool {
        self.window - self.credit < len_u64(CHUNK_BYTES)
    }
}

impl Outbox {
    pub(super) fn new() -> Self {
        Outbox {
            bodies: BTreeMap::new(),
            turns: VecDeque::new(),
            credit: CONNECTION_WINDOW,
            queued: 0,
        }
    }

    pub(super) fn open(&mut self, id: u64) {
        let body = Body {
            pieces: VecDeque::new(),
            queued: 0,
            has_ended: false,
            credit: BODY_WINDOW,
            window: BODY_WINDOW,
            has_turn: false,
        };
        self.bodies.insert(id, body);
    }

    /// Takes more of a body; false if it was closed.
    pub(super) fn push(&mut self, id: u64, data: Bytes) -> bool {
        let Some(body) = self.bodies.get_mut(&id).filter(|body| !body.has_ended) else {
            return false;
        };
        if !data.is_empty() {
            body.queued += data.len();
            self.queued += data.len();
            body.pieces.push_back(data);
            self.give_turn(id);
        }
        true
    }

    /// No more follows of a body; false if it was closed.
    pub(super) fn end(&mut self, id: u64) -> bool {
        let Some(body) = self.bodies.get_mut(&id) else {
            return false;
        };
        body.has_ended = true;
        self.give_turn(id);
        true
    }

    /// Nobody wants the body any more; false if all of it has left, or it was closed.
    pub(super) fn close(&mut self, id: u64) -> bool {
        let Some(body) = self.bodies.remove(&id) else {
            return false;
        };
        self.queued -= body.queued;
        self.turns.retain(|other| *other != id);
        true
    }

    /// Whether something of the body is still to be sent.
    pub(super) fn is_open(&self, id: u64) -> bool {
        self.bodies.contains_key(&id)
    }

    /// Bytes that wait, of all bodies.
    pub(super) fn queued(&self) -> usize {
        self.queued
    }

    pub(super) fn clear(&mut self) {
        self.bodies.clear();
        self.turns.clear();
        self.queued = 0;
    }

    /// Bytes that its writer may hand over now; `None` if it is closed.
    pub(super) fn room(&self, id: u64) -> Option<usize> {
        let body = self.bodies.get(&id).filter(|body| !body.has_ended)?;
        Some(QUEUE_BYTES.saturating_sub(body.queued))
    }

    /// The peer takes more: of a body, or (0) of the connection.
    pub(super) fn grant(&mut self, id: u64, bytes: u32) {
        let bytes = u64::from(bytes);
        if id == 0 {
            self.credit = self.credit.saturating_add(bytes);
        } else if let Some(body) = self.bodies.get_mut(&id) {
            body.credit = body.credit.saturating_add(bytes);
            body.window = body.window.max(body.credit);
            self.give_turn(id);
        }
    }

    fn give_turn(&mut self, id: u64) {
        if let Some(body) = self.bodies.get_mut(&id) {
            if !std::mem::replace(&mut body.has_turn, true) {
                self.turns.push_back(id);
            }
        }
    }

    /// Whether any body has something to send, its windows aside.
    pub(super) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// The youngest body for which the connection's window has room beside the reserve and the shares of those before it.
    fn youngest_admitted(&self) -> u64 {
        let Some(room) = self.credit.checked_sub(RESERVE + 1) else {
            return 0;
        };
        let shares = room / SHARE;
        if shares >= SHARES_MAX {
            return u64::MAX;
        }
        let wants = |(_, body): &(&u64, &Body)| body.queued > 0 && body.credit > 0;
        let mut wanting = self.bodies.iter().filter(wants).map(|(id, _)| *id);
        let shares = usize::try_from(shares).unwrap_or(usize::MAX);
        wanting.nth(shares).unwrap_or(u64::MAX)
    }

    /// The next piece that may leave.
    pub(super) fn next(&mut self) -> Option<(u64, Piece)> {
        let youngest = self.youngest_admitted();
        let credit = self.credit;
        for _ in 0..self.turns.len() {
            let id = self.turns.pop_front()?;
            let Some(body) = self.bodies.get_mut(&id) else {
                continue;
            };
            let is_admitted = id <= youngest || body.has_little_under_way();
            let Some(first) = body.pieces.front_mut() else {
                if body.has_ended {
                    self.bodies.remove(&id);
                    return Some((id, Piece::End));
                }
                body.has_turn = false;
                continue;
            };
            let shared = if is_admitted { credit } else { 0 };
            let credit = usize::try_from(body.credit.min(shared)).unwrap_or(usize::MAX);
            let len = first.len().min(CHUNK_BYTES).min(credit);
            if len == 0 {
                // Its own window is shut: it gets a turn with the next credit. The connection's: it keeps its turn.
                body.has_turn = body.credit > 0;
                if body.has_turn {
                    self.turns.push_back(id);
                }
                continue;
            }
            let chunk = first.split_to(len);
            if first.is_empty() {
                body.pieces.pop_front();
            }
            body.queued -= len;
            self.queued -= len;
            body.credit -= len_u64(len);
            self.credit -= len_u64(len);
            self.turns.push_back(id);
            return Some((id, Piece::Chunk(chunk)));
        }
        None
    }
}

/// The receiving side of a window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intake {
    window: u64,
    /// So much is read before the peer hears of it.
    step: u64,
    /// What the peer may still send.
    allowed: u64,
    /// Read since the last grant, or added to the window.
    read: u64,
}

impl Intake {
    /// Of a chunk the peer hears at once: it may have no more than that under way.
    pub(super) fn of_body() -> Self {
        Intake::new(BODY_WINDOW, len_u64(CHUNK_BYTES))
    }

    /// Half a [`SHARE`] of it is enough to be told of: the peer may wait for no more than a share.
    pub(super) fn of_connection() -> Self {
        Intake::new(CONNECTION_WINDOW, SHARE / 2)
    }

    fn new(window: u64, step: u64) -> Self {
        Intake {
            window,
            step,
            allowed: window,
            read: 0,
        }
    }

    /// The peer sent so much; false if that is more than it may.
    pub(super) fn take(&mut self, len: usize) -> bool {
        let Some(left) = self.allowed.checked_sub(len_u64(len)) else {
            return false;
        };
        self.allowed = left;
        true
    }

    /// The application has read so much: whether that is worth a CREDIT.
    pub(super) fn read(&mut self, len: usize) -> bool {
        self.read = (self.read + len_u64(len)).min(self.window - self.allowed);
        self.read >= self.step
    }

    /// It has at least so many bytes from now on: whether that is worth a CREDIT.
    pub(super) fn widen(&mut self, window: u64) -> bool {
        let more = window.saturating_sub(self.window);
        self.window += more;
        self.read += more;
        more > 0
    }

    /// A CREDIT leaves: what it grants, bytes. Not before may the peer send more: who does not listen is not read on for ever.
    pub(super) fn grant(&mut self) -> u32 {
        self.allowed += self.read;
        u32::try_from(std::mem::take(&mut self.read)).expect("a window is far below 4 GiB")
    }
}

pub(super) fn len_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
