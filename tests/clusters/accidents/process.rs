//! [`Process`]: a node in a thread and a runtime of its own, which a supervisor restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use aqueduct_chain::Loss;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::machine::Machine;

pub(super) const POLL: Duration = Duration::from_millis(100);
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The supervisor kills a node that has not shut down after this time.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// A node of one of the three systems.
pub(super) trait Node: Sized + 'static {
    /// What the application in the node's process calls.
    type Handle: Clone + Send + Sync;
    /// Whether its state is a [`Map`](super::map::Map), of which it takes checksums.
    const COMPARES_STATES: bool;

    async fn start(settings: &Settings) -> Result<Self, Exit>;
    fn handle(&self) -> Self::Handle;
    async fn status(&self, id: u64) -> Status;
    async fn set_noise(&self, noise: u64);
    async fn stopped(&self) -> Exit;
    async fn shut_down(self);
}

/// What a service file says.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) id: u64,
    pub(super) directory: PathBuf,
    pub(super) listen: SocketAddr,
    /// The addresses at which the nodes reach each other.
    pub(super) members: BTreeMap<u64, String>,
    pub(super) snapshot_after: u64,
    pub(super) lease: Duration,
    /// The address of a chain's control plane.
    pub(super) control: SocketAddr,
    /// A chain's flags. The operator never removes them.
    pub(super) recover: Option<Loss>,
    pub(super) accept_loss: Option<Loss>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Status {
    /// The [mark](super::clients::MARK) in its local state.
    pub(super) mark: u64,
    /// The part of its local state in which a faulty `apply` makes the nodes differ.
    pub(super) noise: Option<u64>,
    pub(super) reports_difference: bool,
    /// Whether it is a voter, or a serving replica.
    pub(super) is_member: bool,
    /// The voters, if it leads a Raft cluster. A chain's head lists none.
    pub(super) leads: Option<Vec<u64>>,
    /// What it advises while it runs.
    pub(super) advice: Option<Advice>,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Exit {
    pub(super) message: String,
    /// It is `None` if starting again is enough.
    pub(super) advice: Option<Advice>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Advice {
    /// Start it with its current directory if that exists, and otherwise replace it.
    Replace,
    /// Start it with an empty directory.
    StartEmpty,
    /// Recover the chain from the replica with the highest `data`, which is its epoch and last write.
    Recover { data: (u64, u64), loss: Loss },
    /// Start it with `--accept-loss`.
    AcceptLoss { loss: Loss },
}

/// What happened when, for the report of a failure.
#[derive(Clone)]
pub(super) struct Journal {
    start: Instant,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Journal {
    pub(super) fn new() -> Self {
        let (start, lines) = (Instant::now(), Arc::default());
        Journal { start, lines }
    }

    pub(super) fn note(&self, text: impl AsRef<str>) {
        let at = self.start.elapsed().as_secs_f64();
        let line = format!("{at:6.1} s  {}", text.as_ref());
        self.lines.lock().unwrap().push(line);
    }

    pub(super) fn text(&self) -> String {
        self.lines.lock().unwrap().join("\n")
    }
}

/// The handle of a node while it runs.
pub(super) type Published<N> = watch::Sender<Option<<N as Node>::Handle>>;

/// Dropping it kills the node.
pub(super) struct Process {
    order: watch::Sender<Order>,
    machine: Machine,
    seen: Arc<Mutex<(Status, Option<Exit>)>>,
    /// The noise that the node has yet to put into its state.
    noise: Arc<Mutex<Option<u64>>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Order {
    Run,
    ShutDown,
    Kill,
}

impl Process {
    /// Starts a node, and keeps `mark` at the highest that it has shown.
    pub(super) fn spawn<N: Node>(
        settings: Settings,
        machine: Machine,
        published: Published<N>,
        mark: Arc<AtomicU64>,
        journal: Journal,
    ) -> Self {
        let ((order, orders), seen) = (watch::channel(Order::Run), Arc::default());
        let noise = Arc::default();
        machine.attach(&settings.directory);
        let supervisor = Supervisor::<N> {
            settings,
            machine: machine.clone(),
            published,
            mark,
            journal,
            orders,
            seen: Arc::clone(&seen),
            noise: Arc::clone(&noise),
        };
        let thread = Some(thread::spawn(|| supervisor.run()));
        Process {
            order,
            machine,
            seen,
            noise,
            thread,
        }
    }

    pub(super) fn status(&self) -> Status {
        self.seen.lock().unwrap().0.clone()
    }

    pub(super) fn set_noise(&self, noise: u64) {
        *self.noise.lock().unwrap() = Some(noise);
    }

    /// Returns the advice of its last exit that had any, or else that of its status.
    pub(super) fn advice(&self) -> Option<Advice> {
        let (status, exit) = &*self.seen.lock().unwrap();
        exit.as_ref().and_then(|it| it.advice).or(status.advice)
    }

    pub(super) async fn stop(self, is_graceful: bool) {
        if is_graceful {
            self.order.send_replace(Order::ShutDown);
            let _ = timeout(STOP_TIMEOUT, self.ended()).await;
        }
        self.kill();
        self.ended().await;
    }

    fn kill(&self) {
        self.order.send_replace(Order::Kill);
        self.machine.detach();
    }

    async fn ended(&self) {
        while self.thread.as_ref().is_some_and(|it| !it.is_finished()) {
            sleep(Duration::from_millis(2)).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(thread::panicking() || ended.is_some_and(|it| it.is_ok()));
    }
}

struct Supervisor<N: Node> {
    settings: Settings,
    machine: Machine,
    published: Published<N>,
    mark: Arc<AtomicU64>,
    journal: Journal,
    orders: watch::Receiver<Order>,
    seen: Arc<Mutex<(Status, Option<Exit>)>>,
    noise: Arc<Mutex<Option<u64>>>,
}

impl<N: Node> Supervisor<N> {
    fn run(self) {
        let mut last = None;
        while *self.orders.borrow() == Order::Run {
            // Dropping the runtime ends the node's tasks, as the end of a process does.
            let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
            let ended = runtime().block_on(self.run_once());
            self.seen.lock().unwrap().0 = Status::default();
            let Err(exit) = ended else {
                continue;
            };
            if last.replace(exit.clone()).as_ref() != Some(&exit) {
                let (id, message) = (self.settings.id, &exit.message);
                self.journal.note(format!("  node {id} exits: {message}"));
            }
            if exit.advice.is_some() {
                self.seen.lock().unwrap().1 = Some(exit);
            }
            let delay = async { timeout(RESTART_DELAY, self.ordered()).await };
            let _ = runtime().block_on(delay);
        }
    }

    /// Waits until the machine is up, and runs the node until it ends or the machine goes down.
    async fn run_once(&self) -> Result<(), Exit> {
        let running = async {
            self.machine.until_down(false).await;
            tokio::select! {
                ended = self.serve() => ended,
                () = self.machine.until_down(true) => Ok(()),
            }
        };
        let mut orders = self.orders.clone();
        let ended = tokio::select! {
            ended = running => ended,
            _ = orders.wait_for(|it| *it == Order::Kill) => Ok(()),
        };
        self.published.send_replace(None);
        ended
    }

    async fn serve(&self) -> Result<(), Exit> {
        let node = N::start(&self.settings).await?;
        self.published.send_replace(Some(node.handle()));
        let ended = tokio::select! {
            exit = node.stopped() => Err(exit),
            order = self.ordered() => Ok(order),
            never = self.observe(&node) => match never {},
        };
        self.published.send_replace(None);
        if ended? == Order::ShutDown {
            node.shut_down().await;
        }
        Ok(())
    }

    async fn ordered(&self) -> Order {
        let mut orders = self.orders.clone();
        *orders.wait_for(|it| *it != Order::Run).await.unwrap()
    }

    async fn observe(&self, node: &N) -> std::convert::Infallible {
        loop {
            let noise = self.noise.lock().unwrap().take();
            if let Some(noise) = noise {
                node.set_noise(noise).await;
            }
            let status = node.status(self.settings.id).await;
            self.mark.fetch_max(status.mark, Ordering::Relaxed);
            self.seen.lock().unwrap().0 = status;
            sleep(POLL).await;
        }
    }
}
