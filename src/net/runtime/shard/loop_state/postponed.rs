//! [`Postponed`]: expired timers that a packet from the peer could still cancel.
//!
//! Such a timer waits until its connection's socket has been read, because the missing ACK may be
//! queued there. Later iterations read it at their usual pace. Reading it all at once would wake more
//! applications than can respond before their ACKs are due.

use std::collections::VecDeque;
use std::sync::Arc;

use aqueduct_proto::time::Time;

use super::ReadySockets;
use crate::runtime::connection::SharedConnection;

/// Before a timer fires that a packet from the peer could cancel, the read-ahead queue is processed,
/// and up to this many datagrams are read from the socket.
/// An 8 MiB socket buffer holds this many at 2 KiB each. The limit keeps a flood from
/// postponing timeouts forever.
pub(crate) const DATAGRAMS_BEFORE_TIMEOUT: usize = 4_096;

/// The timers, oldest first. A connection has at most one, which its flag `postponed` records.
#[derive(Debug, Default)]
pub(crate) struct Postponed(VecDeque<Timer>);

#[derive(Debug)]
struct Timer {
    conn: Arc<SharedConnection>,
    since: Time,
    /// Its socket's count of datagrams at that time.
    received: usize,
    /// The datagrams that had been read ahead by then.
    backlog: usize,
}

impl Postponed {
    /// Holds back a connection's timer, and queues its socket for reading.
    pub(crate) fn add(
        &mut self,
        conn: Arc<SharedConnection>,
        since: Time,
        ready: &mut ReadySockets,
    ) {
        if std::mem::replace(&mut conn.lock().postponed, true) {
            return;
        }
        ready.add(conn.udp());
        let (received, backlog) = (conn.udp().received(), ready.backlog(conn.udp()));
        self.0.push_back(Timer {
            conn,
            since,
            received,
            backlog,
        });
    }

    /// Removes the oldest timer if its socket has been read, and returns when it was postponed.
    pub(crate) fn pop_read(
        &mut self,
        ready: &ReadySockets,
    ) -> Option<(Arc<SharedConnection>, Time)> {
        let oldest = self.0.front()?;
        let udp = oldest.conn.udp();
        let received = udp.received().wrapping_sub(oldest.received);
        if ready.has(udp) && received < oldest.backlog + DATAGRAMS_BEFORE_TIMEOUT {
            return None;
        }
        let Timer { conn, since, .. } = self.0.pop_front()?;
        conn.lock().postponed = false;
        Some((conn, since))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}
