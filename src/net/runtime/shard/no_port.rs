//! Replaces `port` on systems other than Linux, where an address stays in use until its last
//! connection ends.

use std::io;
use std::sync::Arc;

use aqueduct_proto::time::Time;

use super::Shard;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::socket::{Socket, SocketOptions};

#[derive(Debug)]
pub(crate) struct Port;

impl Port {
    pub(crate) fn new(_: &SocketOptions) -> io::Result<Self> {
        Ok(Port)
    }

    #[cfg(feature = "tokio")]
    pub(crate) fn is_offered(_: std::net::SocketAddr) -> bool {
        false
    }

    pub(crate) fn take_over(
        _: &SocketOptions,
        _: usize,
    ) -> io::Result<Option<(Self, Vec<Socket>)>> {
        Ok(None)
    }

    pub(crate) fn add(&self, _: &mut Socket) {}

    pub(crate) fn attach(self, _: &[(Arc<Shard>, Arc<Udp>)], _: Vec<Socket>) {}
}

impl Shard {
    pub(crate) fn fit_sockets_to_connections(&self) {}

    pub(crate) fn open_reserve(&self) {}

    /// Fails, unless the socket is the concurrency model's.
    pub(super) fn bind_dedicated(
        &self,
        options: &SocketOptions,
        add: impl FnOnce(Socket) -> io::Result<Arc<Udp>>,
    ) -> io::Result<Arc<Udp>> {
        add(Socket::open_dedicated(options)?)
    }

    pub(crate) fn offer_port(&self) {}

    pub(crate) fn withdraw_port(&self) -> bool {
        true
    }
}

#[derive(Debug, Default)]
pub(super) struct Sharing {}

impl Sharing {
    pub(super) fn on_connect(&self, _: &SharedConnection) {}

    pub(super) fn on_close(&mut self, _: Time, _: &SharedConnection, _: Time) {}

    pub(super) fn expire(&mut self, _: Time) {}
}
