//! Flow control and round-robin scheduling of streamed bodies.
//!
//! Each body has a window, and so has the connection as a whole. A body that is not being read
//! therefore blocks neither other bodies nor control frames.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

/// The initial flow-control window of one body, in bytes.
pub const BODY_WINDOW: u64 = 1 << 20;
/// The initial flow-control window of all bodies in one direction, in bytes.
pub const CONNECTION_WINDOW: u64 = 8 << 20;
/// The largest window of one body, in bytes.
pub const BODY_WINDOW_MAX: u64 = 32 << 20;
/// The part of the connection window reserved for bodies with less than a chunk in flight, so that
/// unread bodies cannot block a short response.
const RESERVE: u64 = CONNECTION_WINDOW / 4;
/// The connection credit that a body must leave unused for each older body with data to send, in
/// addition to [`RESERVE`]. Handlers start in call order, so the newest bodies may have no reader
/// yet, and must not use up the connection's window.
const SHARE: u64 = CONNECTION_WINDOW / 64;
/// The maximum number of older bodies for which a newer body leaves connection credit unused, one
/// [`SHARE`] each.
const SHARES_MAX: u64 = 32;
/// The most body bytes in one CHUNK frame, which bounds how long other frames wait behind it.
pub(super) const CHUNK_BYTES: usize = 16 << 10;
/// The send buffer of one body, in bytes. Its writer blocks when the buffer is full.
const QUEUE_BYTES: usize = 256 << 10;

/// The next frame of a body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum BodyFrame {
    Chunk(Bytes),
    End,
}

/// The outgoing bodies, which send one chunk each in round-robin order.
#[derive(Debug)]
pub(super) struct BodyQueue {
    bodies: BTreeMap<u64, Body>,
    /// The bodies that have something to send, in round-robin order and without duplicates.
    ready: VecDeque<u64>,
    /// The bytes that the connection's window still allows.
    credit: u64,
    /// The queued bytes of all bodies.
    queued: usize,
}

#[derive(Debug)]
struct Body {
    chunks: VecDeque<Bytes>,
    queued: usize,
    has_ended: bool,
    credit: u64,
    /// The largest credit that the body has had, which is a lower bound on the peer's window.
    window: u64,
    is_scheduled: bool,
}

impl Body {
    fn has_little_in_flight(&self) -> bool {
        self.window - self.credit < len_u64(CHUNK_BYTES)
    }
}

impl BodyQueue {
    pub(super) fn new() -> Self {
        BodyQueue {
            bodies: BTreeMap::new(),
            ready: VecDeque::new(),
            credit: CONNECTION_WINDOW,
            queued: 0,
        }
    }

    pub(super) fn open(&mut self, id: u64) {
        let body = Body {
            chunks: VecDeque::new(),
            queued: 0,
            has_ended: false,
            credit: BODY_WINDOW,
            window: BODY_WINDOW,
            is_scheduled: false,
        };
        self.bodies.insert(id, body);
    }

    /// Queues more of a body. Returns false if the body has ended or was closed.
    pub(super) fn push(&mut self, id: u64, data: Bytes) -> bool {
        let Some(body) = self.bodies.get_mut(&id).filter(|body| !body.has_ended) else {
            return false;
        };
        if !data.is_empty() {
            body.queued += data.len();
            self.queued += data.len();
            body.chunks.push_back(data);
            self.schedule(id);
        }
        true
    }

    /// Marks a body as complete. Returns false if it was closed.
    pub(super) fn end(&mut self, id: u64) -> bool {
        let Some(body) = self.bodies.get_mut(&id) else {
            return false;
        };
        body.has_ended = true;
        self.schedule(id);
        true
    }

    /// Discards a body. Returns false if it was already sent completely or closed.
    pub(super) fn close(&mut self, id: u64) -> bool {
        let Some(body) = self.bodies.remove(&id) else {
            return false;
        };
        self.queued -= body.queued;
        self.ready.retain(|other| *other != id);
        true
    }

    /// Returns whether any of the body, including its END frame, remains to be sent.
    pub(super) fn is_open(&self, id: u64) -> bool {
        self.bodies.contains_key(&id)
    }

    /// Returns the queued bytes of all bodies.
    pub(super) fn queued(&self) -> usize {
        self.queued
    }

    pub(super) fn clear(&mut self) {
        self.bodies.clear();
        self.ready.clear();
        self.queued = 0;
    }

    /// Returns the free space in a body's send buffer, or `None` if the body has ended or was
    /// closed.
    pub(super) fn room(&self, id: u64) -> Option<usize> {
        let body = self.bodies.get(&id).filter(|body| !body.has_ended)?;
        Some(QUEUE_BYTES.saturating_sub(body.queued))
    }

    /// Adds credit from the peer to a body, or to the connection if `id` is 0.
    pub(super) fn grant(&mut self, id: u64, bytes: u32) {
        let bytes = u64::from(bytes);
        if id == 0 {
            self.credit = self.credit.saturating_add(bytes);
        } else if let Some(body) = self.bodies.get_mut(&id) {
            body.credit = body.credit.saturating_add(bytes);
            body.window = body.window.max(body.credit);
            self.schedule(id);
        }
    }

    fn schedule(&mut self, id: u64) {
        if let Some(body) = self.bodies.get_mut(&id)
            && !std::mem::replace(&mut body.is_scheduled, true)
        {
            self.ready.push_back(id);
        }
    }

    /// Returns whether any body is scheduled to send, even if a window blocks it.
    pub(super) fn has_scheduled(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the ID of the newest body that may use the connection's window. A body may use only
    /// the credit beyond [`RESERVE`] and one [`SHARE`] for each older body with data to send.
    fn newest_admitted(&self) -> u64 {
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

    /// Returns the next frame that the windows allow, with its call ID.
    pub(super) fn next(&mut self) -> Option<(u64, BodyFrame)> {
        let newest = self.newest_admitted();
        let credit = self.credit;
        for _ in 0..self.ready.len() {
            let id = self.ready.pop_front()?;
            let Some(body) = self.bodies.get_mut(&id) else {
                continue;
            };
            let is_admitted = id <= newest || body.has_little_in_flight();
            let Some(first) = body.chunks.front_mut() else {
                if body.has_ended {
                    self.bodies.remove(&id);
                    return Some((id, BodyFrame::End));
                }
                body.is_scheduled = false;
                continue;
            };
            let shared = if is_admitted { credit } else { 0 };
            let credit = usize::try_from(body.credit.min(shared)).unwrap_or(usize::MAX);
            let len = first.len().min(CHUNK_BYTES).min(credit);
            if len == 0 {
                // A body blocked by its own window is rescheduled when credit arrives. A body
                // blocked by the connection's window stays in the queue.
                body.is_scheduled = body.credit > 0;
                if body.is_scheduled {
                    self.ready.push_back(id);
                }
                continue;
            }
            let chunk = first.split_to(len);
            if first.is_empty() {
                body.chunks.pop_front();
            }
            body.queued -= len;
            self.queued -= len;
            body.credit -= len_u64(len);
            self.credit -= len_u64(len);
            self.ready.push_back(id);
            return Some((id, BodyFrame::Chunk(chunk)));
        }
        None
    }
}

/// The receiver's side of a flow-control window.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecvWindow {
    window: u64,
    /// The number of bytes that the application must read before a CREDIT frame is sent.
    step: u64,
    /// The bytes that the peer may still send.
    allowed: u64,
    /// The credit not yet granted: bytes read since the last CREDIT, plus any growth of the window.
    read: u64,
}

impl RecvWindow {
    /// Creates a body's window. Credit is returned after every chunk, because the sender may be
    /// limited to one chunk in flight.
    pub(super) fn of_body() -> Self {
        RecvWindow::new(BODY_WINDOW, len_u64(CHUNK_BYTES))
    }

    /// Creates the connection's window. The sender may have as little as one [`SHARE`] of credit
    /// available, so credit is returned each time half that many bytes have been read.
    pub(super) fn of_connection() -> Self {
        RecvWindow::new(CONNECTION_WINDOW, SHARE / 2)
    }

    fn new(window: u64, step: u64) -> Self {
        RecvWindow {
            window,
            step,
            allowed: window,
            read: 0,
        }
    }

    /// Charges received bytes to the window. Returns false if they exceed it.
    pub(super) fn take(&mut self, len: usize) -> bool {
        let Some(left) = self.allowed.checked_sub(len_u64(len)) else {
            return false;
        };
        self.allowed = left;
        true
    }

    /// Records bytes that the application has read. Returns whether a CREDIT frame is due.
    pub(super) fn read(&mut self, len: usize) -> bool {
        self.read = (self.read + len_u64(len)).min(self.window - self.allowed);
        self.read >= self.step
    }

    /// Grows the window to at least `window` bytes. Returns whether a CREDIT frame is due.
    pub(super) fn widen(&mut self, window: u64) -> bool {
        let more = window.saturating_sub(self.window);
        self.window += more;
        self.read += more;
        more > 0
    }

    /// Returns the bytes to grant in a CREDIT frame that is being sent. The window reopens here,
    /// not when the data is read, so a peer that reads no frames cannot keep sending.
    pub(super) fn grant(&mut self) -> u32 {
        self.allowed += self.read;
        u32::try_from(std::mem::take(&mut self.read)).expect("a window is far below 4 GiB")
    }
}

pub(super) fn len_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
