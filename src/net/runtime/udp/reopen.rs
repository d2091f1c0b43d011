//! Replaces a stream's socket when the host has lost the socket's local address.

use std::io;
use std::net::UdpSocket;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::UdpIo;
use crate::runtime::sys::socket::Socket;
use crate::runtime::sys::{Registry, lock};

/// The minimum time between two attempts to replace a socket.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

impl<W> UdpIo<W> {
    /// Replaces this socket with a new one, if this host now reaches the peer from a different
    /// local address. Returns true if the socket was replaced.
    ///
    /// Otherwise the old socket stays, and works again if the host regains its address. A socket is
    /// never replaced if streams can share it, or if the application chose its address, device or
    /// TOS.
    pub(crate) fn reopen(&self, now: Time, registry: &Registry) -> bool {
        if !self.is_replaceable() || !self.may_reopen(now) {
            return false;
        }
        match self.replace(registry) {
            Ok(moved) => moved,
            Err(error) => {
                aqueduct_proto::log!(DEBUG, %error, "cannot open a replacement socket");
                false
            }
        }
    }

    /// Whether the socket is replaceable and this host no longer has the socket's local address.
    pub(crate) fn has_lost_address(&self) -> bool {
        if !self.is_replaceable() {
            return false;
        }
        let Ok(local) = self.with_socket(Socket::local_addr) else {
            return false;
        };
        // Copy the whole address, because a link-local one needs its scope ID.
        let mut any_port = local;
        any_port.set_port(0);
        let bound = UdpSocket::bind(any_port);
        bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
    }

    /// Whether this thread may replace the socket. The socket must carry only one stream, have no
    /// address, device or TOS that the application chose, and be in this thread's network
    /// namespace.
    pub(super) fn is_replaceable(&self) -> bool {
        self.can_fail_over() && self.options.namespace.is_current()
    }

    pub(super) fn may_reopen(&self, now: Time) -> bool {
        let mut reopened_at = lock(&self.reopened_at);
        let may = reopened_at.is_none_or(|at| at + REOPEN_PAUSE <= now);
        if may {
            *reopened_at = Some(now);
        }
        may
    }

    fn replace(&self, registry: &Registry) -> io::Result<bool> {
        let mut new = Socket::open(&self.current_options())?;
        let address = new.local_addr()?;
        let mut socket = self.write_socket();
        let Some(old) = socket.as_mut() else {
            return Ok(false);
        };
        if old.local_addr()?.ip() == address.ip() {
            return Ok(false);
        }
        new.set_ttl(old.ttl()?)?;
        let interest = self.interest();
        registry.register(&mut new, self.token, interest)?;
        if let Err(error) = registry.deregister(old) {
            aqueduct_proto::log!(DEBUG, %error, "a socket could not be deregistered");
        }
        let was = self.local;
        aqueduct_proto::log!(INFO, %was, is = %address, "this host's address has changed");
        *socket = Some(new);
        drop(socket);
        self.is_new_source(Some(address.ip()));
        Ok(true)
    }
}
