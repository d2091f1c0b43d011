//! A blocking transport's sockets in a mio event loop.
//!
//! The scenarios' tasks share one thread with a task that polls mio. Each of them reads or writes until
//! `WouldBlock` and then waits for an event, as the handlers of a mio program do.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use mio::event::Source;
use mio::{Events, Interest, Registry, Token};
use tokio::runtime::Builder;

use crate::blocking;
use crate::kernel::Kernel;
use crate::stream::{Buffer, Peer, Stream, Tasks};

/// The longest wait for events, during which no timer can fire.
const POLL_TIMEOUT: Duration = Duration::from_millis(1);

/// A blocking transport whose sockets can be converted for mio.
pub trait Evented: Peer {
    type MioListener: Source + Send + Sync + 'static;
    type MioStream: Source + Read + Write + Send + 'static;

    fn listener(listener: Self::Listener) -> io::Result<Self::MioListener>;
    fn stream(stream: Self::Stream) -> io::Result<Self::MioStream>;
    fn try_accept(listener: &Self::MioListener) -> io::Result<Self::MioStream>;
}

impl Evented for Kernel {
    type MioListener = mio::net::TcpListener;
    type MioStream = mio::net::TcpStream;

    fn listener(listener: Self::Listener) -> io::Result<Self::MioListener> {
        listener.set_nonblocking(true)?;
        Ok(mio::net::TcpListener::from_std(listener))
    }

    fn stream(stream: Self::Stream) -> io::Result<Self::MioStream> {
        stream.set_nonblocking(true)?;
        Ok(mio::net::TcpStream::from_std(stream))
    }

    fn try_accept(listener: &Self::MioListener) -> io::Result<Self::MioStream> {
        Ok(listener.accept()?.0)
    }
}

impl Evented for blocking::Aqueduct {
    type MioListener = aqueduct::mio::Listener;
    type MioStream = aqueduct::mio::Stream;

    fn listener(listener: Self::Listener) -> io::Result<Self::MioListener> {
        aqueduct::mio::Listener::from_std(listener)
    }

    fn stream(stream: Self::Stream) -> io::Result<Self::MioStream> {
        aqueduct::mio::Stream::from_std(stream)
    }

    fn try_accept(listener: &Self::MioListener) -> io::Result<Self::MioStream> {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// The transport `P` on mio. Only connecting blocks.
pub struct Mio<P> {
    peer: P,
    tasks: Tasks,
    registry: Registry,
    tokens: AtomicUsize,
    waiting: Arc<Waiting>,
}

/// The tasks that wait for an event.
#[derive(Default)]
struct Waiting(Mutex<HashMap<Token, Waker>>);

/// A registered socket.
pub struct Registered<S> {
    socket: S,
    token: Token,
    waiting: Arc<Waiting>,
}

impl<P> Mio<P> {
    /// # Errors
    ///
    /// Fails if the event loop cannot be started.
    pub fn new(peer: P) -> io::Result<Self> {
        let (poll, waiting) = (mio::Poll::new()?, Arc::<Waiting>::default());
        let registry = poll.registry().try_clone()?;
        let runtime = Builder::new_current_thread().enable_time().build()?;
        runtime.spawn(dispatch(poll, waiting.clone()));
        Ok(Mio {
            peer,
            tasks: Tasks::Tokio(runtime.into()),
            registry,
            tokens: AtomicUsize::new(0),
            waiting,
        })
    }

    fn register<S: Source>(&self, mut socket: S) -> io::Result<Registered<S>> {
        let token = Token(self.tokens.fetch_add(1, Ordering::Relaxed));
        (self.registry).register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Registered {
            socket,
            token,
            waiting: self.waiting.clone(),
        })
    }
}

async fn dispatch(mut poll: mio::Poll, waiting: Arc<Waiting>) {
    let mut events = Events::with_capacity(1_024);
    loop {
        tokio::task::yield_now().await;
        poll.poll(&mut events, Some(POLL_TIMEOUT))
            .expect("no signal is sent to a benchmark");
        let woken = |event: &mio::event::Event| waiting.lock().remove(&event.token());
        events.iter().filter_map(woken).for_each(Waker::wake);
    }
}

impl Waiting {
    fn lock(&self) -> MutexGuard<'_, HashMap<Token, Waker>> {
        self.0.lock().expect("no task panics")
    }

    /// Repeats `call` after each event of `token`, until it no longer fails with `WouldBlock`.
    async fn retry<T>(
        &self,
        token: Token,
        mut call: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        poll_fn(|cx| match call() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.lock().insert(token, cx.waker().clone());
                Poll::Pending
            }
            result => Poll::Ready(result),
        })
        .await
    }
}

impl<P: Evented> Peer for Mio<P> {
    type Listener = Registered<P::MioListener>;
    type Stream = Registered<P::MioStream>;

    fn listen(&self, at: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)> {
        let (listener, address) = self.peer.listen(at)?;
        Ok((self.register(P::listener(listener)?)?, address))
    }

    async fn accept(&self, listener: &Self::Listener) -> io::Result<Self::Stream> {
        let accept = || P::try_accept(&listener.socket);
        self.register(self.waiting.retry(listener.token, accept).await?)
    }

    async fn connect(&self, server: SocketAddr) -> io::Result<Self::Stream> {
        self.register(P::stream(self.peer.connect(server).await?)?)
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }
}

impl<S: Read + Write + Send + 'static> Stream for Registered<S> {
    async fn read<'b>(&mut self, into: &'b mut Buffer, max: usize) -> io::Result<&'b [u8]> {
        let read = || self.socket.read(&mut into.space[..max]);
        let length = self.waiting.retry(self.token, read).await?;
        Ok(&into.space[..length])
    }

    async fn write(&mut self, mut data: Bytes) -> io::Result<()> {
        while !data.is_empty() {
            let write = || self.socket.write(&data);
            let written = self.waiting.retry(self.token, write).await?;
            data.advance(written);
        }
        Ok(())
    }
}
