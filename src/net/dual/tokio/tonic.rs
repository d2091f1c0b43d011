//! Lets tonic serve connections from a [`Listener`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::time::Sleep;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::retry::pause_after;
use super::{Listener, Stream};

/// A stream of accepted connections of both protocols, for tonic's `serve_with_incoming`.
///
/// Plain TCP streams get `TCP_NODELAY`, as with tonic's `serve`. An error of `accept` is logged, and
/// does not end the server.
#[derive(Debug)]
pub struct Incoming {
    listener: Listener,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Incoming {
    /// Wraps a listener.
    pub fn new(listener: Listener) -> Self {
        Incoming {
            listener,
            pause: None,
        }
    }
}

impl futures_core::Stream for Incoming {
    type Item = io::Result<Stream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            let accepted = ready!(self.listener.poll_accept(cx)).and_then(|(it, _)| match it {
                Stream::Tcp(tcp) => Stream::from_tcp(tcp, true),
                ours => Ok(ours),
            });
            match accepted {
                Ok(stream) => return Poll::Ready(Some(Ok(stream))),
                Err(error) => self.pause = pause_after(&error).map(Box::pin),
            }
        }
    }
}

/// Provides the addresses in tonic's TCP type, so that `Request::remote_addr` works.
impl Connected for Stream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        either!(self, inner => inner.connect_info())
    }
}
