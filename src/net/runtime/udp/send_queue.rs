//! Backpressure from a full send buffer.
//!
//! While that buffer is full, the socket is *stalled*: unsent packets are queued here in order, no
//! new ones are built, and the event loop sends them when there is space.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aqueduct_proto::time::Time;

use super::UdpIo;
use super::send::{StopReason, Unsent};
use crate::runtime::sys::lock;

/// The packets and connections that wait for space in the send buffer.
#[derive(Debug)]
pub(super) struct SendQueue<W> {
    pub(super) unsent: VecDeque<Unsent>,
    /// Connections that found the socket full.
    blocked: Vec<Arc<W>>,
    /// Connections whose send filled the socket. They resume last, so that a connection that always
    /// has data cannot starve the others.
    fillers: Vec<Arc<W>>,
    /// The address of the socket that is lent. This lock also guards the socket's registration.
    pub(super) lent: Option<SocketAddr>,
}

impl<W> Default for SendQueue<W> {
    fn default() -> Self {
        SendQueue {
            unsent: VecDeque::default(),
            blocked: Vec::default(),
            fillers: Vec::default(),
            lent: None,
        }
    }
}

impl<W> UdpIo<W> {
    /// Whether the send buffer is full. Callers must not build packets while it is full.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Acquire)
    }

    /// Whether any packets are queued because of backpressure.
    pub(crate) fn has_queued_packets(&self) -> bool {
        self.is_stalled() || self.is_congested()
    }

    /// Queues `waiter` to be flushed when the socket has space. If its own send filled the socket
    /// (`has_filled`), it goes after the others. Returns false if there is space already.
    pub(crate) fn park(&self, waiter: &Arc<W>, has_filled: bool) -> bool {
        let mut send_queue = lock(&self.send_queue);
        let stalled = self.is_stalled();
        if stalled {
            let queue = match has_filled {
                true => &mut send_queue.fillers,
                false => &mut send_queue.blocked,
            };
            queue.push(waiter.clone());
        }
        stalled
    }

    /// Sends the queued packets. If none remain, returns the waiting connections in the order in
    /// which they must resume.
    pub(crate) fn flush(&self, now: Time) -> Option<Vec<Arc<W>>> {
        let mut send_queue = lock(&self.send_queue);
        while let Some(mut unsent) = send_queue.unsent.pop_front() {
            let sent = self.try_send(now, (None, &unsent.to), &unsent.bytes, unsent.segment);
            let Err(partial) = sent else { continue };
            unsent.bytes.drain(..partial.at);
            match partial.why {
                StopReason::Full => {
                    send_queue.unsent.push_front(unsent);
                    return None;
                }
                StopReason::Congested => self.hold(unsent, None),
                // The route may have changed while the packet was queued. Treat it as lost.
                StopReason::TooLarge | StopReason::NoRoute => {}
            }
        }
        let mut waiting = std::mem::take(&mut send_queue.blocked);
        waiting.append(&mut send_queue.fillers);
        if !waiting.is_empty() {
            // Keep the socket from closing before these connections have sent their final packets.
            self.retry_queue.linger();
        }
        self.stalled.store(false, Ordering::Release);
        Some(waiting)
    }

    /// Puts connections back at the front of the queue, because the socket filled before they could
    /// send.
    pub(crate) fn park_again(&self, mut waiting: Vec<Arc<W>>) {
        let mut send_queue = lock(&self.send_queue);
        waiting.append(&mut send_queue.blocked);
        send_queue.blocked = waiting;
    }
}
