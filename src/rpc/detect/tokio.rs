//! An async version of the heartbeat [`Monitor`].

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_net::tokio::Stream;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::heartbeats::{HeartbeatsConfig, PeerEvent};
use super::monitor_core::{MonitorCore, PeerStream};
use crate::task_clock::TaskClock;

/// A task that sends and monitors heartbeats. See [`crate::detect::Monitor`].
///
/// It consumes all datagrams of attached streams. The event callback must not block, but may attach
/// and detach nodes. Dropping the monitor leaves the streams open.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::{HeartbeatsConfig, PeerEvent, tokio::Monitor};
/// use aqueduct::tokio::{Listener, Stream};
/// use std::time::Duration;
/// use tokio::sync::mpsc;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> std::io::Result<()> {
/// let listener = Listener::bind("127.0.0.1:0").await?;
/// let stream = Stream::connect(listener.local_addr()?).await?;
/// let (peer, _) = listener.accept().await?;
///
/// let config = HeartbeatsConfig::for_interval(Duration::from_millis(20));
/// let (sender, mut events) = mpsc::unbounded_channel();
/// let here = Monitor::start(config, move |event| drop(sender.send(event)))?;
/// let there = Monitor::start(config, |_| {})?;
/// here.attach("peer", &stream)?;
/// there.attach("me", &peer)?;
/// assert_eq!(events.recv().await, Some(PeerEvent::Up("peer")));
///
/// // The peer's program ends.
/// drop((there, peer));
/// while !matches!(events.recv().await, Some(PeerEvent::Down("peer", _))) {}
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Monitor<N> {
    shared: Arc<Shared<N>>,
    task: AbortHandle,
}

#[derive(Debug)]
struct Shared<N> {
    core: Mutex<MonitorCore<N>>,
    clock: TaskClock,
}

impl<N: Ord + Clone + Send + 'static> Monitor<N> {
    /// Spawns a monitor, which calls `on_event` from its task.
    ///
    /// # Errors
    /// If the system's random generator fails.
    ///
    /// # Panics
    /// Outside a runtime. The task panics if the runtime has no timer.
    pub fn start(
        config: HeartbeatsConfig,
        on_event: impl FnMut(PeerEvent<N>) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            core: Mutex::new(MonitorCore::new(config)?),
            clock: TaskClock::start(),
        });
        let task = tokio::spawn(shared.clone().run(on_event)).abort_handle();
        Ok(Monitor { shared, task })
    }

    /// Monitors a node over `stream`, replacing any earlier stream of that node.
    ///
    /// A node that shuts down writing counts as down, so use a dedicated stream if your protocol
    /// half-closes. A stream that has already failed or closed is accepted, and leads to
    /// [`PeerEvent::Down`].
    ///
    /// # Errors
    /// `Unsupported` if the stream is open and the peer accepts no datagrams.
    pub fn attach(&self, node: N, stream: &Stream) -> io::Result<()> {
        let peer = PeerStream::new(stream.blocking())?;
        self.shared.lock().attach(node, peer);
        Ok(())
    }

    /// Stops monitoring a node.
    pub fn detach(&self, node: &N) {
        // Dropping the last handle closes the stream, which must not happen under the lock.
        let peer = self.shared.lock().detach(node);
        drop(peer);
    }

    /// Returns a node's suspicion level (`phi`), or `None` if it is not monitored.
    pub fn level(&self, node: &N) -> Option<f64> {
        let now = self.shared.clock.now();
        self.shared.lock().level(now, node)
    }
}

impl<N: Ord + Clone> Shared<N> {
    fn lock(&self) -> MutexGuard<'_, MonitorCore<N>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self: Arc<Self>, mut on_event: impl FnMut(PeerEvent<N>)) {
        loop {
            let (events, poll_interval) = {
                let mut core = self.lock();
                (core.poll(self.clock.now()), core.poll_interval())
            };
            // The lock is released here, because the callback may attach and detach nodes.
            events.into_iter().for_each(&mut on_event);
            sleep(poll_interval).await;
        }
    }
}

impl<N> Drop for Monitor<N> {
    fn drop(&mut self) {
        self.task.abort();
    }
}
