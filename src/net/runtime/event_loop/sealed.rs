//! Delivers encrypted datagrams, which their connections decrypt in place.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use aqueduct_proto::connection::Connection;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{Meta, Slab};

use super::routes::Routes;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::shard::group::ShardGroup;
use crate::runtime::shard::{Shard, ShardState};
use crate::runtime::sys::socket::Receiver;

/// The memory that holds a batch.
pub(super) trait Buffer {
    fn bytes(&self, len: usize) -> &[u8];
    fn bytes_mut(&mut self, len: usize) -> &mut [u8];
    /// Returns the memory, if a connection may keep references into it.
    fn slab(&self) -> Option<&Arc<Slab>>;
}

impl Buffer for Receiver {
    fn bytes(&self, len: usize) -> &[u8] {
        self.bytes(len)
    }

    fn bytes_mut(&mut self, len: usize) -> &mut [u8] {
        self.bytes_mut(len)
    }

    fn slab(&self) -> Option<&Arc<Slab>> {
        self.slab()
    }
}

impl Buffer for Vec<u8> {
    fn bytes(&self, len: usize) -> &[u8] {
        &self[..len]
    }

    fn bytes_mut(&mut self, len: usize) -> &mut [u8] {
        &mut self[..len]
    }

    fn slab(&self) -> Option<&Arc<Slab>> {
        None
    }
}

/// A batch of received datagrams, some of which may be encrypted.
pub(super) struct SealedBatch<'a, B> {
    pub(super) udp: &'a Arc<Udp>,
    pub(super) meta: &'a Meta,
    pub(super) buffer: &'a mut B,
    pub(super) len: usize,
    pub(super) stride: usize,
    /// The shards that share this address. A datagram for an unknown connection may be for one of
    /// them.
    pub(super) group: Option<&'a ShardGroup>,
}

impl<B: Buffer> SealedBatch<'_, B> {
    /// Routes all datagrams, and adds their connections to the flush list. Returns the number of
    /// connections that were added to the accept queue.
    pub(super) fn deliver(
        mut self,
        (shard, state): (&Arc<Shard>, &mut ShardState),
        now: Time,
        touched: &mut VecDeque<Arc<SharedConnection>>,
    ) -> usize {
        let (udp, group, meta) = (self.udp, self.group, self.meta);
        let (stride, mut at, mut admitted) = (self.stride, 0, 0);
        while let rest @ [_, ..] = &self.buffer.bytes(self.len)[at..] {
            let first = &rest[..stride.min(rest.len())];
            let Some(handle) = state.endpoint.find_sealed(first) else {
                if !group.is_some_and(|group| group.forward_datagram(meta, first)) {
                    admitted += Routes::for_datagram(shard, state, udp, now, (meta, first))
                        .deliver(touched);
                }
                at += first.len();
                continue;
            };
            let following = rest[first.len()..].chunks(stride);
            let same = following.take_while(|it| state.endpoint.find_sealed(it) == Some(handle));
            let len = first.len() + same.map(<[u8]>::len).sum::<usize>();
            let run = at..at + len;
            at = run.end;
            let conn = state.conn(handle).cloned();
            if let Some(conn) = conn.filter(|conn| {
                Arc::ptr_eq(conn.udp(), udp) || shard.finish_migration(state, conn, udp)
            }) {
                let mut held = conn.lock();
                let now = held.now(now);
                self.open(held.connection(), now, run);
                if SharedConnection::touch(&mut held) {
                    drop(held);
                    touched.push_back(conn);
                }
            }
        }
        admitted
    }

    /// Like [`Connection::handle_sealed`], but lets the connection keep its data in the receive
    /// buffer. That makes the buffer read-only, so nothing may be left to decrypt.
    #[inline(always)]
    fn open(&mut self, connection: &mut Connection, now: Time, run: Range<usize>) {
        let (meta, stride) = (self.meta, self.stride);
        let bytes = &mut self.buffer.bytes_mut(run.end)[run.start..];
        let open = |it: &mut [u8]| connection.open_sealed(it).then_some(it.len());
        let end = run.start + bytes.chunks_mut(stride).map_while(open).sum::<usize>();
        if let Some(slab) = self.buffer.slab().filter(|_| end == self.len) {
            connection.begin_train(slab, end);
        }
        connection.handle_opened(now, meta, &self.buffer.bytes(end)[run.start..], stride);
        connection.end_train();
        if end + stride < run.end {
            let after_refused = &mut self.buffer.bytes_mut(run.end)[end + stride..];
            connection.handle_sealed(now, meta, after_refused, stride);
        }
    }
}
