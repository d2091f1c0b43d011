//! Lists the dedicated sockets of a port, because they must close before it gets other sockets.

use std::io;
use std::sync::{Arc, Weak};

use super::{Port, upgrade};
use crate::runtime::connection::Udp;
use crate::runtime::shard::Shard;
use crate::runtime::sys::socket::{Socket, SocketOptions};
use crate::runtime::sys::{MutexGuard, lock};

/// The dedicated sockets of an address, each with its shard.
pub(super) type Dedicated = Vec<(Weak<Shard>, Weak<Udp>)>;

impl Port {
    /// Closes the dedicated sockets, and keeps others from opening while the guard lives. Their
    /// queued datagrams are lost, and their streams go back to the shared sockets.
    pub(super) fn close_dedicated(&self) -> MutexGuard<'_, Dedicated> {
        let mut dedicated = lock(&self.dedicated);
        for (shard, udp) in dedicated.drain(..).filter_map(|it| upgrade(&it)) {
            udp.end_dedication();
            udp.close(&shard.context.registry);
        }
        dedicated
    }
}

impl Shard {
    /// Opens a dedicated socket on the shard's port, which `add` then adds to the shard.
    pub(in crate::runtime::shard) fn bind_dedicated(
        self: &Arc<Self>,
        options: &SocketOptions,
        add: impl FnOnce(Socket) -> io::Result<Arc<Udp>>,
    ) -> io::Result<Arc<Udp>> {
        let port = self.lock().sharing.port.clone();
        let port = port.ok_or(io::ErrorKind::Unsupported)?;
        let mut dedicated = lock(&port.dedicated);
        let udp = add(port.shared.open_dedicated(options)?)?;
        dedicated.retain(|(_, udp)| udp.strong_count() > 0);
        dedicated.push((Arc::downgrade(self), Arc::downgrade(&udp)));
        Ok(udp)
    }
}
