//! A thread that sends and monitors heartbeats over streams.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use aqueduct_net::Stream;
use aqueduct_net::system_clock;

use super::heartbeats::{HeartbeatsConfig, PeerEvent};
use super::monitor_core::{MonitorCore, PeerStream};

/// A thread that sends and monitors heartbeats. Both ends of a stream run one.
///
/// It consumes all datagrams of attached streams; to send your own, drive
/// [`Heartbeats`](super::Heartbeats) directly. The event callback may attach and detach nodes.
/// Dropping the monitor leaves the streams open.
///
/// ```
/// # mod aqueduct { pub use {aqueduct_net::*, aqueduct_rpc::*}; }
/// use aqueduct::detect::{HeartbeatsConfig, Monitor, PeerEvent};
/// use aqueduct::{Listener, Stream};
/// use std::sync::mpsc;
/// use std::time::Duration;
///
/// let listener = Listener::bind("127.0.0.1:0")?;
/// let stream = Stream::connect(listener.local_addr()?)?;
/// let (peer, _) = listener.accept()?;
///
/// let config = HeartbeatsConfig::for_interval(Duration::from_millis(20));
/// let (sender, events) = mpsc::channel();
/// let here = Monitor::start(config, move |event| drop(sender.send(event)))?;
/// let there = Monitor::start(config, |_| {})?;
/// here.attach("peer", &stream)?;
/// there.attach("me", &peer)?;
/// assert_eq!(events.recv().expect("an event"), PeerEvent::Up("peer"));
///
/// // The peer's program ends.
/// drop((there, peer));
/// let is_down = |event| matches!(event, PeerEvent::Down("peer", _));
/// assert!(events.iter().any(is_down));
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Monitor<N> {
    shared: Arc<Shared<N>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared<N> {
    state: Mutex<State<N>>,
    stop: Condvar,
}

#[derive(Debug)]
struct State<N> {
    core: MonitorCore<N>,
    stopped: bool,
}

impl<N: Ord + Clone + Send + 'static> Monitor<N> {
    /// Starts a monitor, which calls `on_event` from its thread.
    ///
    /// # Errors
    /// If the thread cannot start or the system's random generator fails.
    pub fn start(
        config: HeartbeatsConfig,
        on_event: impl FnMut(PeerEvent<N>) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                core: MonitorCore::new(config)?,
                stopped: false,
            }),
            stop: Condvar::new(),
        });
        let theirs = shared.clone();
        let thread = thread::Builder::new()
            .name("aqueduct-monitor".to_owned())
            .spawn(move || theirs.run(on_event))?;
        Ok(Monitor {
            shared,
            thread: Some(thread),
        })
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
        let peer = PeerStream::new(stream)?;
        self.shared.lock().core.attach(node, peer);
        Ok(())
    }

    /// Stops monitoring a node.
    pub fn detach(&self, node: &N) {
        // Dropping the last handle closes the stream, which must not happen under the lock.
        let peer = self.shared.lock().core.detach(node);
        drop(peer);
    }

    /// Returns a node's suspicion level (`phi`), or `None` if it is not monitored.
    pub fn level(&self, node: &N) -> Option<f64> {
        self.shared.lock().core.level(system_clock::now(), node)
    }
}

impl<N: Ord + Clone> Shared<N> {
    fn lock(&self) -> MutexGuard<'_, State<N>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, mut on_event: impl FnMut(PeerEvent<N>)) {
        loop {
            let mut state = self.lock();
            let events = state.core.poll(system_clock::now());
            // Release the lock, because the callback may attach and detach nodes.
            drop(state);
            events.into_iter().for_each(&mut on_event);
            state = self.lock();
            let poll_interval = state.core.poll_interval();
            let running = |state: &mut State<N>| !state.stopped;
            let waited = self.stop.wait_timeout_while(state, poll_interval, running);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            if state.stopped {
                return;
            }
        }
    }
}

impl<N> Drop for Monitor<N> {
    fn drop(&mut self) {
        let mut state = self
            .shared
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        state.stopped = true;
        drop(state);
        self.shared.stop.notify_all();
        // If the callback drops the monitor, this runs on the monitor's thread, which must not join
        // itself.
        if let Some(thread) = self
            .thread
            .take()
            .filter(|it| it.thread().id() != thread::current().id())
        {
            let _ = thread.join();
        }
    }
}
