//! Gives a connection on a shared socket a dedicated one, which receives only from its peer.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::Shard;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::socket::SocketOptions;

impl Shard {
    /// Opens a socket that receives what `remote` sends to `conn`. It fails if that address has
    /// another connection in this shard.
    pub(crate) fn open_dedicated(
        self: &Arc<Self>,
        conn: &SharedConnection,
        remote: SocketAddr,
    ) -> io::Result<Arc<Udp>> {
        let is_other = |it: &Arc<SharedConnection>| it.peer == remote && it.handle != conn.handle;
        if self.lock().connections.iter().flatten().any(is_other) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let options = SocketOptions {
            bind: conn.local,
            peer: Some(remote),
            ..conn.udp().options
        };
        let registry = &self.context.registry;
        self.bind_dedicated(&options, |socket| {
            let udp = self.add_udp(|token| {
                let udp = Udp::new(registry, token, socket, &options)?;
                udp.set_owner(conn.handle);
                Ok(udp.dedicated_for(conn.udp()))
            })?;
            // The event loop has ignored any event that came before the socket was in its table.
            udp.watch_writable(registry);
            Ok(udp)
        })
    }
}
