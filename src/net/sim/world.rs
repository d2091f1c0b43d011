//! [`World`]: runs the simulator's events and the hosts' tasks in the order of their times.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::process::{ExitCode, Termination};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aqueduct_proto::endpoint::Listening;
use aqueduct_proto::time::Time;
use aqueduct_sim::{HostId, Sim};
use tokio::task::JoinHandle;

use super::network::Network;
use super::process::Process;

/// How long [`World::join`] waits.
const JOIN_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

type Program = Box<dyn FnMut(&Process)>;

/// A simulated network whose hosts run async code.
///
/// It dereferences to its [`Sim`], which has the hosts, links, bottlenecks and faults. Change those
/// between two runs, at a given time with [`Sim::after`], or from a task with
/// [`with_sim`](super::with_sim). [`Sim::kill`] drops a host's tasks without a FIN, [`Sim::restart`]
/// also starts its [programs](World::start) again, and [`Sim::pause`] suspends them.
///
/// The methods of [`Sim`] for hosts, links, bottlenecks, filters and the trace all suit a tokio
/// program. Those that take an `App` or a `ConnectionKey`, such as [`Sim::listen`] and
/// [`Sim::connect`], serve the callback API. [`Sim::step`] and [`Sim::run_to_end`] run no tasks.
///
/// Tasks run only within the methods of this type, which you call from a plain `#[test]`. A panic in
/// any task fails that call and prints the seed, even if the program catches it. The world notices
/// it by extending the panic hook, so do not replace that hook afterwards.
///
/// ```
/// # mod aqueduct { pub mod sim { pub use {aqueduct_net::sim as tokio, aqueduct_sim::*}; } }
/// use aqueduct::sim::Link;
/// use aqueduct::sim::tokio::{Listener, Stream, World};
/// use std::{io, time::Duration};
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
///
/// async fn greet() -> io::Result<()> {
///     let listener = Listener::bind("0.0.0.0:7").await?;
///     loop {
///         listener.accept().await?.0.write_u8(42).await?;
///     }
/// }
///
/// async fn ask() -> io::Result<u8> {
///     Stream::connect("server:7").await?.read_u8().await
/// }
///
/// let mut world = World::new(7);
/// let (client, server) = (world.add_host("client"), world.add_host("server"));
/// world.link(client, server, Link::new().delay(Duration::from_millis(20)));
/// world.start(server, greet);
/// assert_eq!(world.block_on(client, ask())?, 42);
///
/// world.kill(server);
/// let refused = world.block_on(client, ask()).unwrap_err();
/// assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
/// world.restart(server);
/// assert_eq!(world.block_on(client, ask())?, 42);
/// # Ok::<(), io::Error>(())
/// ```
pub struct World {
    hosts: BTreeMap<HostId, Host>,
    /// The `next_look` of each host that has one.
    looks: BTreeSet<(Time, HostId)>,
    /// It is `None` while a host has it.
    network: Option<Box<Network>>,
}

#[derive(Default)]
struct Host {
    /// It is `None` while the host is dead.
    process: Option<Process>,
    programs: Vec<Program>,
    next_look: Option<Time>,
}

impl World {
    /// Creates a world without hosts, whose randomness derives from `seed`.
    pub fn new(seed: u64) -> Self {
        World {
            hosts: BTreeMap::new(),
            looks: BTreeSet::new(),
            network: Some(Box::new(Network::new(seed))),
        }
    }

    /// Starts a program on a host, and again after each [`Sim::restart`].
    ///
    /// Like `main`, it may return `()` or a `Result`, and an error fails the test. The tasks that it
    /// has spawned continue after it returns.
    ///
    /// # Panics
    /// If the host is dead.
    pub fn start<F>(&mut self, host: HostId, mut program: impl FnMut() -> F + 'static)
    where
        F: Future<Output: Termination> + 'static,
    {
        let mut program = move |process: &Process| {
            let future = program();
            process.spawn(async {
                let code = future.await.report();
                assert!(code == ExitCode::SUCCESS, "its program has failed");
            });
        };
        program(self.process(host));
        let programs = &mut self.hosts.entry(host).or_default().programs;
        programs.push(Box::new(program));
    }

    /// Starts a task on a host. It does not start again after a restart.
    ///
    /// # Panics
    /// If the host is dead.
    pub fn spawn<F: Future<Output: 'static> + 'static>(
        &mut self,
        host: HostId,
        future: F,
    ) -> JoinHandle<F::Output> {
        self.process(host).spawn(future)
    }

    /// Runs the world until a task has finished, and returns its output.
    ///
    /// # Panics
    /// If a task panics, if this one is aborted or its host is killed, or after a day of virtual time.
    #[track_caller]
    pub fn join<T>(&mut self, mut task: JoinHandle<T>) -> T {
        self.run_until(JOIN_TIMEOUT, |_| task.is_finished());
        let seed = self.seed();
        match Pin::new(&mut task).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(output)) => output,
            Poll::Ready(Err(_)) => {
                panic!("seed {seed}: the task was aborted, or its host was killed")
            }
            Poll::Pending => {
                panic!("seed {seed}: the task still waits after a day of virtual time")
            }
        }
    }

    /// Runs the world until a future has finished on a host, and returns its output.
    ///
    /// # Panics
    /// As [`World::spawn`] and [`World::join`].
    #[track_caller]
    pub fn block_on<F: Future<Output: 'static> + 'static>(
        &mut self,
        host: HostId,
        future: F,
    ) -> F::Output {
        let task = self.spawn(host, future);
        self.join(task)
    }

    /// Runs the world for this much virtual time.
    ///
    /// # Panics
    /// If a task panics.
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs the world until `is_done` returns true. Returns false if `limit` passes first.
    ///
    /// # Panics
    /// If a task panics.
    pub fn run_until(&mut self, limit: Duration, mut is_done: impl FnMut(&Sim) -> bool) -> bool {
        let (end, waiting) = (self.now() + limit, self.network().waiting.clone());
        let needs_world = |sim: &Sim| {
            let waiting = waiting.borrow();
            sim.has_ended_program() || !waiting.woken.is_empty() || !waiting.full.is_empty()
        };
        loop {
            self.end_processes();
            for port in std::mem::take(&mut waiting.borrow_mut().full) {
                self.set_listening(port, Listening::Full);
            }
            let woken = waiting.borrow_mut().woken.pop_first();
            if let Some(host) = woken {
                self.run_host(host);
                continue;
            } else if is_done(self) {
                return true;
            }
            let look = self.looks.first().copied().filter(|it| it.0 <= end);
            let left = look.map_or(end, |it| it.0) - self.now();
            if !Sim::run_until(self, left, |sim| needs_world(sim) || is_done(sim)) {
                let Some((_, host)) = look else {
                    return false;
                };
                self.run_host(host);
            }
        }
    }

    fn network(&self) -> &Network {
        self.network.as_ref().expect("no host is running")
    }

    /// Returns a host's process, which then runs next.
    fn process(&mut self, id: HostId) -> &Process {
        self.end_processes();
        assert!(
            self.runs_at(id).is_some(),
            "host {:?} is dead; restart it first",
            self.name(id)
        );
        self.prepare_program(id);
        self.network().waiting.borrow_mut().woken.insert(id);
        let now = self.now();
        let host = self.hosts.entry(id).or_default();
        host.process.get_or_insert_with(|| Process::start(now))
    }

    fn run_host(&mut self, id: HostId) {
        let (now, runs_at) = (self.now(), self.runs_at(id));
        let Some(host) = self.hosts.get_mut(&id) else {
            return;
        };
        let (mut result, mut next_look) = (Ok(()), None);
        match &mut host.process {
            Some(process) if runs_at == Some(now) => {
                result = Network::lend(&mut self.network, id, || process.run(now));
                next_look = process.next_look();
            }
            Some(_) => next_look = runs_at,
            None => {}
        }
        if let Some(at) = std::mem::replace(&mut host.next_look, next_look) {
            self.looks.remove(&(at, id));
        }
        self.looks.extend(next_look.map(|at| (at, id)));
        if let Err(panic) = result {
            let (seed, name) = (self.seed(), self.name(id));
            panic!("seed {seed}: at {now:?}, a task of host {name:?} {panic}");
        }
    }

    /// Drops the tasks of each host that was killed, and starts the programs of a restarted one.
    fn end_processes(&mut self) {
        while let Some(id) = self.take_ended_program() {
            let waiting = self.network().waiting.clone();
            waiting.borrow_mut().listeners.retain(|port, it| {
                if it.host == id {
                    self.stop_listening(*port);
                }
                it.host != id
            });
            let process = self.runs_at(id).map(|_| Process::start(self.now()));
            let host = self.hosts.entry(id).or_default();
            // The network is not lent, so the dropped streams cannot send anything.
            host.process = process;
            if let Some(process) = &host.process {
                host.programs.iter_mut().for_each(|start| start(process));
                waiting.borrow_mut().woken.insert(id);
            }
        }
    }
}

impl Deref for World {
    type Target = Sim;

    fn deref(&self) -> &Sim {
        &self.network().sim
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut Sim {
        &mut self.network.as_mut().expect("no host is running").sim
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("World").field(&self.network().sim).finish()
    }
}
