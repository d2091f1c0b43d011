//! Deals out the further sockets of a busy listener. A successor inherits them like the first.

use std::sync::atomic::Ordering;

use super::Port;
use crate::runtime::shard::Shard;
use crate::runtime::sys::Interest;
use crate::runtime::sys::socket::Socket;

impl Port {
    /// Multiplies the buffers with further sockets. Only the first call has an effect.
    pub(super) fn add_further(&self, inherited: Vec<Socket>) {
        if self.has_tried_further.swap(true, Ordering::Relaxed) {
            return;
        }
        let parts = self.parts();
        let forgo_reserve = || parts.iter().for_each(|(_, udp)| udp.set_has_reserve(false));
        if parts.len() < self.shards.len() {
            return forgo_reserve();
        }
        let register = |index: usize, socket: &mut Socket| {
            let (shard, udp) = &parts[index];
            shard
                .context
                .registry
                .register(socket, udp.token, Interest::READABLE)
        };
        let no_dedicated = self.close_dedicated();
        let added = self
            .shared
            .add_further(&parts[0].1.options, inherited, register);
        self.shared.reserve();
        drop(no_dedicated);
        if !added.as_ref().is_ok_and(|it| !it.is_empty()) {
            forgo_reserve();
        }
        match added {
            Ok(further) => parts
                .iter()
                .zip(further)
                .for_each(|((shard, udp), sockets)| {
                    udp.pool_with(&shard.context.registry, &sockets);
                }),
            Err(error) => aqueduct_proto::log!(
                WARN,
                target: "aqueduct::transport",
                %error,
                "cannot add sockets to a busy listener; its connections share one socket's buffers"
            ),
        }
    }
}

impl Shard {
    /// Adds sockets to the listener, once its buffer cannot hold one request of each connection.
    pub(crate) fn fit_sockets_to_connections(&self) {
        let state = self.lock();
        let is_busy = state.live > state.sharing.datagrams_max;
        let port = state.sharing.port.as_ref().filter(|_| is_busy).cloned();
        drop(state);
        if let Some(port) = port {
            port.add_further(Vec::new());
        }
    }

    /// Adds the sockets whose send buffers are the reserve.
    pub(crate) fn open_reserve(&self) {
        let port = self.lock().sharing.port.clone();
        if let Some(port) = port {
            port.add_further(Vec::new());
        }
    }
}
