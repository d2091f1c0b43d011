//! Delivers encrypted datagrams, which their connections decrypt in place.

use std::collections::VecDeque;
use std::sync::Arc;

use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Meta;

use super::routes::Routes;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::shard::group::ShardGroup;
use crate::runtime::shard::{Shard, ShardState};

/// A batch of received datagrams, some of which may be encrypted.
pub(super) struct SealedBatch<'a> {
    pub(super) udp: &'a Arc<Udp>,
    pub(super) meta: &'a Meta,
    pub(super) bytes: &'a mut [u8],
    pub(super) stride: usize,
    /// The shards that share this address. A datagram for an unknown connection may be for one of
    /// them.
    pub(super) group: Option<&'a ShardGroup>,
}

impl SealedBatch<'_> {
    /// Routes all datagrams, and adds their connections to the flush list. Returns the number of
    /// connections that were added to the accept queue.
    pub(super) fn deliver(
        self,
        (shard, state): (&Arc<Shard>, &mut ShardState),
        now: Time,
        touched: &mut VecDeque<Arc<SharedConnection>>,
    ) -> usize {
        let SealedBatch {
            udp,
            meta,
            bytes: mut rest,
            stride,
            group,
        } = self;
        let mut admitted = 0;
        while !rest.is_empty() {
            let first = &rest[..stride.min(rest.len())];
            let Some(handle) = state.endpoint.find_sealed(first) else {
                if !group.is_some_and(|group| group.forward_datagram(meta, first)) {
                    admitted += Routes::for_datagram(shard, state, udp, now, (meta, first))
                        .deliver(touched);
                }
                rest = rest.split_at_mut(first.len()).1;
                continue;
            };
            let following = rest[first.len()..].chunks(stride);
            let same = following.take_while(|it| state.endpoint.find_sealed(it) == Some(handle));
            let len = first.len() + same.map(<[u8]>::len).sum::<usize>();
            let (run, others) = rest.split_at_mut(len);
            rest = others;
            let conn = state.conn(handle).cloned();
            if let Some(conn) = conn.filter(|conn| {
                Arc::ptr_eq(conn.udp(), udp) || shard.finish_migration(state, conn, udp)
            }) {
                let mut held = conn.lock();
                let now = held.now(now);
                held.connection().handle_sealed(now, meta, run, stride);
                if SharedConnection::touch(&mut held) {
                    drop(held);
                    touched.push_back(conn);
                }
            }
        }
        admitted
    }
}
