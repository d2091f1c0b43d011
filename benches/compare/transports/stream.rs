//! A common interface to blocking and async stream transports.
//!
//! The scenarios are written once, as async functions. A blocking transport returns futures that
//! are ready on the first poll, and runs each task on its own thread. quinn runs
//! on tokio. Each transport is thus measured in the way that it is meant to be used.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Builder, Runtime};

/// The maximum size of one read.
pub const READ_MAX: usize = 256 << 10;
/// The stack size of a connection's thread. It is small because there can be a thousand of them.
const STACK: usize = 256 << 10;

/// A stream transport.
pub trait Peer: Send + Sync + 'static {
    type Listener: Send + Sync + 'static;
    type Stream: Stream;

    /// Listens on an address. Port 0 lets the system choose a port.
    fn listen(&self, at: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)>;
    /// Waits for the next client.
    fn accept(
        &self,
        listener: &Self::Listener,
    ) -> impl Future<Output = io::Result<Self::Stream>> + Send;
    /// Connects to a server.
    fn connect(&self, server: SocketAddr) -> impl Future<Output = io::Result<Self::Stream>> + Send;
    /// Returns the executor for this transport's tasks.
    fn tasks(&self) -> &Tasks;
    /// Serves HTTP with axum, if the transport supports that.
    fn serve_http(
        _listener: Self::Listener,
        _router: axum::Router,
    ) -> impl Future<Output = io::Result<()>> + Send {
        async { Err(io::ErrorKind::Unsupported.into()) }
    }
}

/// A transport on tokio whose clients can stand for separate hosts.
pub trait TokioPeer: Peer {
    /// Connects from a new socket at the address `local`, which shares nothing with other connections.
    fn connect_from(
        &self,
        local: SocketAddr,
        server: SocketAddr,
    ) -> impl Future<Output = io::Result<Self::Stream>>;
    /// Returns the stream with tokio's own traits.
    fn into_io(stream: Self::Stream) -> impl Io;
}

/// A stream that implements tokio's traits.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for T {}

/// A connection, which is closed on drop.
pub trait Stream: Send + 'static {
    /// Reads up to `max` bytes into the buffer and returns them. An empty slice means end of
    /// stream.
    fn read<'b>(
        &mut self,
        into: &'b mut Buffer,
        max: usize,
    ) -> impl Future<Output = io::Result<&'b [u8]>> + Send;
    /// Writes all of `data`.
    fn write(&mut self, data: Bytes) -> impl Future<Output = io::Result<()>> + Send;
    /// Turns `nodelay` off, if the transport has that option. Streams start with it on.
    fn allow_delay(&self) -> io::Result<()> {
        Ok(())
    }
    /// Returns the number of bytes retransmitted, if the transport reports it.
    fn retransmitted(&self) -> Option<u64> {
        None
    }
}

/// The destination of a read.
pub struct Buffer {
    pub space: Box<[u8]>,
}

impl Buffer {
    /// Creates a buffer for reads of up to `max` bytes.
    pub fn new(max: usize) -> Buffer {
        Buffer {
            space: vec![0; max].into(),
        }
    }
}

/// Reads until `target` is full.
///
/// # Errors
///
/// Fails on a stream error or an early end of stream.
pub async fn read_exact(
    stream: &mut impl Stream,
    buffer: &mut Buffer,
    target: &mut [u8],
) -> io::Result<()> {
    let mut filled = 0;
    while filled < target.len() {
        let most = (target.len() - filled).min(buffer.space.len());
        let part = stream.read(buffer, most).await?;
        if part.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        target[filled..filled + part.len()].copy_from_slice(part);
        filled += part.len();
    }
    Ok(())
}

/// Reads `N` big-endian 64-bit integers.
///
/// # Errors
///
/// As [`read_exact`].
pub async fn read_numbers<const N: usize>(
    stream: &mut impl Stream,
    buffer: &mut Buffer,
) -> io::Result<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        let mut bytes = [0; 8];
        read_exact(stream, buffer, &mut bytes).await?;
        *number = u64::from_be_bytes(bytes);
    }
    Ok(numbers)
}

/// Writes big-endian 64-bit integers.
///
/// # Errors
///
/// Fails on a stream error.
pub async fn write_numbers(stream: &mut impl Stream, numbers: &[u64]) -> io::Result<()> {
    let bytes: Vec<u8> = numbers.iter().flat_map(|one| one.to_be_bytes()).collect();
    stream.write(bytes.into()).await
}

/// Waits until the peer closes, because dropping a stream at once may discard unsent data.
///
/// # Errors
///
/// Fails on a stream error.
pub async fn wait_for_close(stream: &mut impl Stream, buffer: &mut Buffer) -> io::Result<()> {
    while !stream.read(buffer, 1).await?.is_empty() {}
    Ok(())
}

/// The executor for a transport's tasks.
#[derive(Clone)]
pub enum Tasks {
    /// Runs each task on its own thread.
    Threads,
    /// Runs tasks on a tokio runtime.
    Tokio(Arc<Runtime>),
}

/// A handle to a running task.
pub enum Task<T> {
    Thread(thread::JoinHandle<T>),
    Tokio(tokio::task::JoinHandle<T>),
}

impl Tasks {
    /// Creates a tokio runtime with one thread per CPU.
    ///
    /// # Errors
    ///
    /// Fails if the runtime cannot be started.
    pub fn tokio() -> io::Result<Tasks> {
        Ok(Tasks::Tokio(
            Builder::new_multi_thread().enable_all().build()?.into(),
        ))
    }

    /// Creates a tokio runtime that runs on the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if the runtime cannot be started.
    pub fn tokio_on_one_thread() -> io::Result<Tasks> {
        Ok(Tasks::Tokio(
            Builder::new_current_thread().enable_all().build()?.into(),
        ))
    }

    /// Calls `act` in the runtime's context, which creating a tokio socket requires.
    pub fn inside<T>(&self, act: impl FnOnce() -> T) -> T {
        match self {
            Tasks::Threads => act(),
            Tasks::Tokio(runtime) => {
                let _inside = runtime.enter();
                act()
            }
        }
    }

    /// Starts a task.
    pub fn start<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<Task<T>> {
        Ok(match self {
            Tasks::Threads => {
                let thread = thread::Builder::new().stack_size(STACK);
                Task::Thread(thread.spawn(|| finish(work))?)
            }
            Tasks::Tokio(runtime) => Task::Tokio(runtime.spawn(work)),
        })
    }

    /// Waits for a task.
    ///
    /// # Panics
    ///
    /// If the task panicked.
    pub fn join<T>(&self, task: Task<T>) -> T {
        match (self, task) {
            (_, Task::Thread(thread)) => thread.join().expect("the task does not panic"),
            (Tasks::Tokio(runtime), Task::Tokio(task)) => {
                runtime.block_on(task).expect("the task does not panic")
            }
            (Tasks::Threads, Task::Tokio(_)) => {
                unreachable!("the thread executor creates no tokio tasks")
            }
        }
    }

    /// Runs `work` to completion on this thread.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        match self {
            Tasks::Threads => finish(work),
            Tasks::Tokio(runtime) => runtime.block_on(work),
        }
    }

    /// Runs `work` to completion, on this thread for a blocking transport and otherwise as a task.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Tasks::Threads => finish(work),
            Tasks::Tokio(_) => self.join(self.start(work)?),
        }
    }
}

/// Polls a future once and returns its output. The future must block rather than return `Pending`.
fn finish<T>(work: impl Future<Output = T>) -> T {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => unreachable!("a blocking transport never returns Pending"),
    }
}
