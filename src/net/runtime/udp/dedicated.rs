//! A socket that receives for one of a shared socket's connections, for the stream's direct reader.
//!
//! Its datagrams count as those of the shared socket, on which the connection still sends.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::UdpIo;
use crate::runtime::sys::socket::Socket;

#[derive(Debug)]
pub(super) struct Dedication<W> {
    shared: Arc<UdpIo<W>>,
    /// The peer's address has sent a datagram that was not for the socket's connection.
    is_peer_shared: AtomicBool,
}

impl<W> UdpIo<W> {
    /// Makes this socket one that receives in place of `shared`.
    pub(crate) fn dedicated_for(mut self, shared: &Arc<Self>) -> Self {
        self.dedication = Some(Box::new(Dedication {
            shared: shared.clone(),
            is_peer_shared: AtomicBool::new(false),
        }));
        self
    }

    /// Returns the socket that this one receives for, if it is dedicated.
    #[inline]
    pub(crate) fn shared(&self) -> Option<&Arc<Self>> {
        self.dedication.as_ref().map(|it| &it.shared)
    }

    /// Records a datagram that was not for the connection of this dedicated socket.
    pub(crate) fn on_misrouted(&self, from: SocketAddr) {
        if let Some(dedication) = &self.dedication
            && self.options.peer == Some(from)
        {
            dedication.is_peer_shared.store(true, Relaxed);
        }
    }

    /// Whether this socket is dedicated to a peer that has other connections, as an endpoint may.
    pub(crate) fn is_peer_shared(&self) -> bool {
        (self.dedication.as_ref()).is_some_and(|it| it.is_peer_shared.load(Relaxed))
    }

    /// Lets the shared socket receive the peer's further datagrams.
    pub(crate) fn end_dedication(&self) {
        if let Err(error) = self.with_socket(Socket::end_dedication) {
            aqueduct_proto::log!(DEBUG, %error, "cannot disconnect a dedicated socket");
        }
    }
}
