//! [`World`]: runs the simulator's events and the hosts' tasks in the order of their times.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::process::{ExitCode, Termination};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aqueduct_proto::endpoint::Listening;
use aqueduct_proto::time::Time;
use aqueduct_sim::{HostId, Sim};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::log;
use super::network::Network;
use super::process::{Process, Settings};

/// How long [`World::join`] waits.
const JOIN_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// The most hosts on which a task can wait for a signal. Each takes four file descriptors, and tests run
/// in parallel.
const SIGNAL_HOSTS_MAX: usize = 16;
/// How often the world checks whether blocking work has ended.
const BLOCKING_POLL: Duration = Duration::from_micros(100);
/// The default of [`World::set_blocking_wait`]. It only turns a hang into a panic, so it leaves room for
/// a busy host and a slow disk.
const BLOCKING_WAIT: Duration = Duration::from_secs(30);

type Program = Box<dyn Fn(&Process)>;

/// A simulated network whose hosts run async code.
///
/// It dereferences to its [`Sim`], which has the hosts, links, bottlenecks and faults. Change those
/// between two runs, at a given time with [`Sim::after`], or from a task with
/// [`with_sim`](super::with_sim). [`Sim::kill`] drops a host's tasks without a FIN, [`Sim::restart`]
/// also starts its [programs](World::start) again, and [`Sim::pause`] suspends them.
///
/// The methods of [`Sim`] for hosts, links, bottlenecks, filters and the trace all suit a tokio
/// program, and act on all of a host's listeners. Those that take an `App` or a `ConnectionKey`, such as [`Sim::listen`] and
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
    /// What the hosts' clocks read at the time zero. It is the system's time at the first run.
    zero: Option<Instant>,
    /// The first processes of the hosts that had no task at the first run. A runtime's clock begins at the
    /// system's and cannot go back, so one that is built later might be ahead of the others.
    unused: VecDeque<Process>,
    blocking_wait: Duration,
}

struct Host {
    /// It is `None` while the host is dead.
    process: Option<Process>,
    programs: Vec<Program>,
    next_look: Option<Time>,
    /// How its next process starts.
    settings: Settings,
    /// What its next process's clock must read at the time zero at least, so that it does not go back.
    zero: Option<Instant>,
    /// Whether it was paused at the last look. Its clock then jumps, as that of a real process does.
    was_paused: bool,
}

impl World {
    /// Creates a world without hosts, whose randomness derives from `seed`.
    pub fn new(seed: u64) -> Self {
        World {
            hosts: BTreeMap::new(),
            looks: BTreeSet::new(),
            network: Some(Box::new(Network::new(seed))),
            zero: None,
            unused: VecDeque::new(),
            blocking_wait: BLOCKING_WAIT,
        }
    }

    /// Sets for how much real time `spawn_blocking` may hold up one instant of virtual time. The
    /// default is 30 s.
    ///
    /// Work that exceeds the limit, in one job or in many, may be waiting for time to pass, so the run
    /// panics. Raise the limit for a long computation.
    ///
    /// With a limit of zero, time does not wait for blocking work. Choose that for a worker that
    /// waits for jobs, or for an endless series of jobs without a sleep. While such work lasts, the
    /// host's timers can be late by 2% of its idle time, and fire together.
    pub fn set_blocking_wait(&mut self, limit: Duration) {
        self.blocking_wait = limit;
    }

    /// Starts a program on a host, and again after each [`Sim::restart`].
    ///
    /// Like `main`, it may return `()` or a `Result`, and an error fails the test. The tasks that it
    /// has spawned continue after it returns. `program` is called in a task of the host.
    ///
    /// # Panics
    /// If the host is dead.
    pub fn start<F>(&mut self, host: HostId, program: impl FnMut() -> F + 'static)
    where
        F: Future<Output: Termination> + 'static,
    {
        let program = Rc::new(RefCell::new(program));
        let program = move |process: &Process| {
            let program = program.clone();
            process.spawn(async move {
                let future = (program.borrow_mut())();
                let code = future.await.report();
                assert!(code == ExitCode::SUCCESS, "its program has failed");
            });
        };
        program(self.process(host));
        self.host(host).programs.push(Box::new(program));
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
    /// As [`World::run_for`], if the task is aborted or its host is killed, or after a day of
    /// virtual time.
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
    /// If a task panics, or blocking work [takes too long](World::set_blocking_wait).
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs the world until `is_done` returns true. Returns false if `limit` passes first.
    ///
    /// # Panics
    /// If a task panics, or blocking work [takes too long](World::set_blocking_wait).
    pub fn run_until(&mut self, limit: Duration, mut is_done: impl FnMut(&Sim) -> bool) -> bool {
        if self.zero.is_none() {
            self.set_clocks();
        }
        let (end, waiting) = (self.now() + limit, self.network().waiting.clone());
        let needs_world = |sim: &Sim| {
            let waiting = waiting.borrow();
            sim.has_ended_program() || !waiting.woken.is_empty() || !waiting.full.is_empty()
        };
        // Tasks, and the test itself, can wake another host through a shared channel.
        let (mut has_run, mut blocked_since) = (true, None);
        loop {
            self.end_processes();
            for port in std::mem::take(&mut waiting.borrow_mut().full) {
                self.set_port_listening(port, Listening::Full);
            }
            let woken = waiting.borrow_mut().woken.pop_first();
            if let Some(host) = woken {
                has_run |= self.run_host(host);
                continue;
            } else if is_done(self) {
                return true;
            } else if has_run && self.finds_work(&mut blocked_since) {
                continue;
            }
            (has_run, blocked_since) = (false, None);
            let look = self.looks.first().copied().filter(|it| it.0 <= end);
            let left = look.map_or(end, |it| it.0) - self.now();
            let is_interrupted = |sim: &Sim| {
                log::set_time(sim.next_event_at().unwrap_or(sim.now()));
                needs_world(sim) || is_done(sim)
            };
            if !Sim::run_until(self, left, is_interrupted) {
                match look.map(|it| it.1).or_else(|| self.lagging_host()) {
                    Some(host) => has_run |= self.run_host(host),
                    None => return false,
                }
            }
        }
    }

    /// Gives all hosts the system's time.
    fn set_clocks(&mut self) {
        let numbers = self.hosts.len()..self.host_count();
        self.unused = numbers.map(|it| Process::new(&self.settings(it))).collect();
        let (now, zero) = (self.now(), *self.zero.insert(Instant::now()));
        let processes = self.hosts.values_mut().flat_map(|it| &mut it.process);
        processes.for_each(|it| it.set_clock(zero, now));
    }

    /// Returns a running host that may have unnoticed timers.
    fn lagging_host(&self) -> Option<HostId> {
        let now = self.now();
        let lags = |id: &HostId| {
            self.hosts[id]
                .process
                .as_ref()
                .is_some_and(|it| it.now() < now)
        };
        let mut hosts = self.looks.iter().map(|it| it.1);
        hosts.find(|id| lags(id) && self.runs_at(*id) == Some(now))
    }

    /// Returns whether something must happen before time may pass. Waits a moment for blocking work.
    fn finds_work(&mut self, blocked_since: &mut Option<Instant>) -> bool {
        let (now, waiting, mut blocked) = (self.now(), self.network().waiting.clone(), Vec::new());
        let woken = &mut waiting.borrow_mut().woken;
        let running = self
            .hosts
            .iter()
            .filter(|it| self.runs_at(*it.0) == Some(now));
        for (id, process) in running.filter_map(|(id, it)| Some((*id, it.process.as_ref()?))) {
            // A thread wakes its task before it ends, so check in the opposite order.
            let is_blocked = process.has_blocking_work();
            blocked.extend(is_blocked.then_some(id));
            let has_news = process.has_woken_task() || process.has_panicked();
            if has_news || (process.is_behind && !is_blocked) {
                woken.insert(id);
            }
        }
        if blocked.is_empty() {
            return !woken.is_empty();
        }
        let waited = blocked_since.get_or_insert_with(Instant::now).elapsed();
        (blocked.into_iter()).for_each(|id| self.limit_blocking(id, waited));
        if woken.is_empty() && !self.blocking_wait.is_zero() {
            #[expect(clippy::disallowed_methods, reason = "tokio tells neither event")]
            std::thread::sleep(BLOCKING_POLL);
        }
        true
    }

    /// Applies [`World::set_blocking_wait`] to a host that has blocking work.
    fn limit_blocking(&mut self, id: HostId, waited: Duration) {
        let limit = self.blocking_wait;
        let process = self.hosts.get_mut(&id).and_then(|it| it.process.as_mut());
        let process = process.expect("only a process has blocking work");
        process.awaits_threads = !limit.is_zero();
        if process.awaits_threads && waited >= limit {
            let (seed, now, name) = (self.seed(), self.now(), self.name(id));
            panic!(
                "seed {seed}: at {now:?}, the blocking work of host {name:?} has taken over {limit:?} of real \
                 time; raise the limit with `World::set_blocking_wait`, or set it to zero if that work waits for \
                 tasks or never ends"
            );
        }
    }

    /// Returns the settings of the host that is the next to run a task after this many others.
    fn settings(&self, number: usize) -> Settings {
        Settings {
            has_io: number < SIGNAL_HOSTS_MAX,
            seed: self.seed().rotate_left(32) ^ number as u64,
        }
    }

    fn host(&mut self, id: HostId) -> &mut Host {
        let settings = self.settings(self.hosts.len());
        self.hosts.entry(id).or_insert_with(|| Host {
            process: None,
            programs: Vec::new(),
            next_look: None,
            was_paused: false,
            settings,
            zero: None,
        })
    }

    /// Gives a host a new process, or one that has not been used.
    fn start_process(&mut self, id: HostId, unused: Option<Process>) {
        let (now, zero) = (self.now(), self.zero);
        let host = self.host(id);
        let mut process = unused.unwrap_or_else(|| Process::new(&host.settings));
        if let Some(zero) = zero {
            process.set_clock(zero.max(host.zero.unwrap_or(zero)), now);
        }
        host.process = Some(process);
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
        if !self.hosts.contains_key(&id) {
            let unused = self.unused.pop_front();
            self.start_process(id, unused);
        }
        let process = self.hosts[&id].process.as_ref();
        process.expect("a restart starts a process")
    }

    /// Returns whether a task may have run.
    fn run_host(&mut self, id: HostId) -> bool {
        let (now, runs_at) = (self.now(), self.runs_at(id));
        let waiting = self.network().waiting.clone();
        log::set_host(self.name(id));
        let host = self
            .hosts
            .get_mut(&id)
            .expect("only a host with a process is woken");
        let (mut result, mut next_look) = (Ok(false), None);
        match &mut host.process {
            Some(process) if runs_at == Some(now) => {
                let was_paused = std::mem::take(&mut host.was_paused);
                result = Network::lend(&mut self.network, id, || {
                    let has_run = !was_paused && process.catch_up(now)?;
                    if process.is_behind && !was_paused {
                        return Ok(true);
                    }
                    waiting.borrow_mut().on_caught_up(id);
                    let ran = process.run(now);
                    waiting.borrow_mut().current = None;
                    Ok::<_, String>(ran? || has_run)
                });
                next_look = process.next_look();
            }
            Some(_) => (next_look, host.was_paused) = (runs_at, true),
            None => {}
        }
        if let Some(at) = std::mem::replace(&mut host.next_look, next_look) {
            self.looks.remove(&(at, id));
        }
        self.looks.extend(next_look.map(|at| (at, id)));
        log::set_host("");
        result.unwrap_or_else(|panic| {
            let (seed, name) = (self.seed(), self.name(id));
            panic!("seed {seed}: at {now:?}, a task of host {name:?} {panic}")
        })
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
            waiting.borrow_mut().deferred.remove(&id);
            let (now, runs) = (self.now(), self.runs_at(id).is_some());
            let host = self.host(id);
            // The network is not lent, so the dropped streams cannot send anything.
            if let Some(ended) = host.process.take() {
                host.zero = Some(ended.zero_after(now));
            }
            if runs {
                self.start_process(id, None);
            }
            let host = self.host(id);
            if let Some(process) = &host.process {
                host.programs.iter().for_each(|start| start(process));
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
