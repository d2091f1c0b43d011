//! Replaces `tcp` in the model, whose network has only UDP. No value of these types can exist.

use std::io;
use std::net::SocketAddr;

use aqueduct_proto::congestion::Congestion;

use super::socket::Socket;
use super::{Registry, Token};

#[derive(Clone, Debug)]
pub(crate) struct Settings(());

impl Settings {
    pub(crate) fn of(_: &Socket, _: &Congestion) -> io::Result<Self> {
        unsupported()
    }
}

#[derive(Debug)]
pub(crate) struct TcpSocket(());

impl TcpSocket {
    pub(crate) fn connect(_: &Settings, _: Option<SocketAddr>, _: SocketAddr) -> io::Result<Self> {
        unsupported()
    }

    pub(crate) fn poll_connect(&self) -> io::Result<Option<SocketAddr>> {
        unsupported()
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        unsupported()
    }

    pub(crate) fn register(&mut self, _: &Registry, _: Token) -> io::Result<()> {
        unsupported()
    }

    pub(crate) fn rearm(&mut self, _: &Registry, _: Token) -> io::Result<()> {
        unsupported()
    }

    pub(crate) fn deregister(&mut self, _: &Registry) -> io::Result<()> {
        unsupported()
    }

    pub(crate) fn read(&self, _: &mut [u8]) -> io::Result<usize> {
        unsupported()
    }

    pub(crate) fn peek(&self, _: &mut [u8]) -> io::Result<usize> {
        unsupported()
    }

    pub(crate) fn write(&self, _: &[u8]) -> io::Result<usize> {
        unsupported()
    }

    pub(crate) fn raise_unsent_limit(&self, _extra: u32) {}

    pub(crate) fn shutdown_write(&self) -> io::Result<()> {
        unsupported()
    }
}

#[derive(Debug)]
pub(crate) struct TcpPort(());

impl TcpPort {
    pub(crate) fn bind(_: &Settings, _: SocketAddr) -> io::Result<Self> {
        unsupported()
    }

    pub(crate) fn listen(&mut self, _: &Registry, _: Token) -> io::Result<()> {
        unsupported()
    }

    pub(crate) fn accept(&self, _: &Settings) -> io::Result<(TcpSocket, SocketAddr)> {
        unsupported()
    }

    pub(crate) fn close(self) {}
}

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}
