//! The one clock of a world.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use aqueduct::sim::tokio::{Listener, LogTime, Stream, World};
use aqueduct::sim::{Link, seed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};

use super::{DELAY, SECOND, echo, ping, two_hosts};

const MILLISECOND: Duration = Duration::from_millis(1);
/// The real time within which even a busy host runs a thread.
const BUSY_HOST: Duration = Duration::from_secs(60);

#[test]
fn a_timeout_expires_exactly_if_the_other_host_is_too_late() {
    for (limit, expires) in [(30_039, true), (30_041, false)] {
        let (mut world, client, server) = two_hosts(seed(1), Link::new());
        world.start(server, async || {
            let (mut stream, _) = Listener::bind("0.0.0.0:7").await?.accept().await?;
            stream.read_u8().await?;
            sleep(30 * SECOND).await;
            stream.write_u8(1).await
        });
        let read = world.block_on(client, async move {
            let mut stream = Stream::connect("server:7").await.unwrap();
            stream.write_u8(1).await.unwrap();
            timeout(limit * MILLISECOND, stream.read_u8()).await
        });
        assert_eq!(read.is_err(), expires, "{limit}");
    }
}

#[test]
fn a_sleep_is_exact_and_the_world_notices_it_at_most_two_percent_late() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    for (millis, late_max) in [
        (1, 0),
        (5_000, 0),
        (37, 0),
        (3_600_000, 0),
        (123_457, 2_469),
    ] {
        let (time, begun) = (millis * MILLISECOND, world.now());
        let slept = world.block_on(host, async move {
            let begun = Instant::now();
            sleep(time).await;
            begun.elapsed()
        });
        let late = world.now() - begun - time;
        assert!(
            slept == time && late <= late_max * MILLISECOND,
            "{millis}: {slept:?}, {late:?}"
        );
    }
}

#[test]
fn a_run_ends_with_all_timers_that_are_due() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    let year = 365 * 86_400 * SECOND + 7 * MILLISECOND;
    let woken = world.spawn(host, async move {
        sleep(year).await;
    });
    world.run_for(year - MILLISECOND);
    assert!(!woken.is_finished());
    world.run_for(MILLISECOND);
    assert!(woken.is_finished());
}

#[test]
fn instants_agree_between_hosts_and_never_go_back_at_a_restart() {
    let (mut world, early, late) = two_hosts(seed(1), Link::new());
    let stamps = Rc::new(RefCell::new(Vec::new()));
    let journal = stamps.clone();
    world.start(early, move || {
        // A timer can be made here, outside the future.
        let (journal, mut ticks) = (journal.clone(), interval(SECOND));
        async move {
            for _ in 0..1_000 {
                let tick = ticks.tick().await;
                journal.borrow_mut().push(tick);
            }
        }
    });
    let mut restart_each = |time| {
        for _ in 0..20 {
            world.run_for(time);
            world.restart(early);
        }
        world.run_for(SECOND / 2);
        [early, late].map(|host| world.block_on(host, async { Instant::now() }))
    };
    let [restarted, other] = restart_each(30 * SECOND + DELAY);
    assert!(restarted.max(other) - restarted.min(other) < MILLISECOND);
    let elapsed = other - stamps.borrow()[0];
    assert!(elapsed.abs_diff(600 * SECOND + 20 * DELAY + SECOND / 2) < MILLISECOND);
    restart_each(SECOND);
    let stamps = stamps.borrow();
    assert!(stamps.is_sorted() && stamps.len() > 20 * 33);
}

#[test]
fn time_waits_for_blocking_work_that_talks_to_another_host() {
    let (mut world, host, other) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(BUSY_HOST);
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let sum = world.spawn(other, async move {
        let mut sum = 0;
        while let Some(number) = receiver.recv().await {
            sum += number;
        }
        sum
    });
    let begun = world.now();
    let worked = world.block_on(host, async {
        let work = spawn_blocking(move || {
            // It stands for a computation.
            std::thread::park_timeout(DELAY);
            (1..=100).try_for_each(|it| sender.blocking_send(it))
        });
        timeout(MILLISECOND, work).await
    });
    assert!(matches!(worked, Ok(Ok(Ok(())))), "{worked:?}");
    assert_eq!((world.join(sum), world.now()), (5_050, begun));
}

#[test]
fn time_waits_for_blocking_work_that_begins_while_the_clock_catches_up() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(BUSY_HOST);
    let worked = world.block_on(host, async {
        sleep(30_123 * MILLISECOND).await;
        timeout(
            MILLISECOND,
            spawn_blocking(|| std::thread::park_timeout(DELAY)),
        )
        .await
    });
    assert!(matches!(worked, Ok(Ok(()))), "{worked:?}");
}

#[test]
fn blocking_work_may_wait_for_jobs_timers_and_packets() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(Duration::ZERO);
    world.start(server, echo);
    let ((jobs, queue), (results, mut done)) = (mpsc::channel(), tokio::sync::mpsc::channel(1));
    let task = world.spawn(client, async move {
        let runtime = tokio::runtime::Handle::current();
        spawn_blocking(move || {
            for time in queue {
                runtime.block_on(async { sleep(time).await });
                results.blocking_send(time).unwrap();
            }
        });
        let mut stream = Stream::connect("server:7").await.unwrap();
        for _ in 0..3 {
            jobs.send(ping(&mut stream).await.unwrap()).unwrap();
            assert_eq!(done.recv().await, Some(2 * DELAY));
        }
    });
    finish(&mut world, task);
}

#[test]
fn an_endless_series_of_blocking_work_needs_a_limit_of_zero() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(Duration::ZERO);
    let task = world.spawn(host, async {
        let poll = || std::thread::park_timeout(MILLISECOND);
        let polling = async { while spawn_blocking(poll).await.is_ok() {} };
        timeout(SECOND, polling).await.unwrap_err();
    });
    finish(&mut world, task);
}

/// The last job stands for a sync on a busy host.
#[test]
fn many_blocking_jobs_and_a_slow_one_take_no_time() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    let jobs = async {
        for time in [MILLISECOND; 100].into_iter().chain([SECOND * 5 / 4]) {
            let job = move || std::thread::park_timeout(time);
            spawn_blocking(job).await.unwrap();
        }
    };
    let finished = world.block_on(host, async { timeout(MILLISECOND, jobs).await });
    assert_eq!(finished, Ok(()));
}

#[test]
#[should_panic(expected = "`World::set_blocking_wait`")]
fn an_endless_series_of_blocking_jobs_fails_the_run() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(SECOND / 2);
    let begun = Instant::now();
    world.block_on(host, async move {
        // A thread outside the runtime reads the real clock.
        let is_early = move || begun.elapsed() < BUSY_HOST / 4;
        let job = move || std::thread::spawn(is_early).join().unwrap();
        while spawn_blocking(job).await.unwrap() {}
    });
}

#[test]
#[should_panic(expected = "`World::set_blocking_wait`")]
fn a_blocking_job_that_waits_for_time_fails_the_run() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(DELAY);
    world.block_on(host, async {
        let (_sender, queue) = mpsc::channel::<()>();
        spawn_blocking(move || queue.recv());
        sleep(SECOND).await;
    });
}

#[test]
#[should_panic(expected = "`World::set_blocking_wait`")]
fn an_endless_blocking_job_that_talks_to_a_task_fails_the_run() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(DELAY);
    world.block_on(host, async {
        let (sender, mut readings) = tokio::sync::mpsc::channel(1);
        spawn_blocking(move || while sender.blocking_send(()).is_ok() {});
        while readings.recv().await.is_some() {}
    });
}

/// Runs a task for however much virtual time passes while a thread works.
fn finish(world: &mut World, task: JoinHandle<()>) {
    let begun = Instant::now();
    while !world.run_until(SECOND, |_| task.is_finished()) {
        assert!(begun.elapsed() < BUSY_HOST);
        std::thread::park_timeout(MILLISECOND);
    }
}

#[test]
fn clocks_begin_at_the_systems_time_and_agree_however_long_the_setup_takes() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    let first = world.spawn(server, async { Instant::now() });
    std::thread::park_timeout(DELAY);
    let before = Instant::now();
    let first = world.join(first);
    // The world's time begins at 1 ms.
    assert!((before..Instant::now() + MILLISECOND).contains(&(first - MILLISECOND)));

    std::thread::park_timeout(DELAY);
    let second = world.block_on(client, async { Instant::now() });
    assert!(first.max(second) - first.min(second) < MILLISECOND);
    // Outside a task, this reads the clock of `std`.
    let deadline = Instant::now() + SECOND;
    let slept = world.block_on(client, async move {
        timeout_at(deadline, sleep(SECOND / 2)).await
    });
    assert_eq!(slept, Ok(()));
}

#[test]
fn a_kill_does_not_wait_for_a_blocked_worker() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
    world.set_blocking_wait(Duration::ZERO);
    let ((jobs, queue), (started, has_started)) = (mpsc::channel(), mpsc::channel());
    let worker = move || (started.send(()), queue.recv());
    world.block_on(host, async { drop(spawn_blocking(worker)) });
    has_started.recv().unwrap();
    world.restart(host);
    world.block_on(host, async { sleep(SECOND).await });
    assert_eq!(jobs.send(()), Ok(()), "the worker still waits");
}

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        std::io::Write::write(&mut *self.0.lock().unwrap(), bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_log_line_shows_its_host_and_the_virtual_time() {
    let (lines, (mut world, _, server)) = (Lines::default(), two_hosts(seed(1), Link::new()));
    let writer = lines.clone();
    let log = tracing_subscriber::fmt()
        .with_timer(LogTime)
        .with_writer(move || writer.clone());
    tracing::subscriber::with_default(log.finish(), || {
        world.block_on(server, async {
            sleep(90 * SECOND).await;
            tracing::info!("awake");
            let log = tracing::dispatcher::get_default(Clone::clone);
            let work =
                move || tracing::dispatcher::with_default(&log, || tracing::info!("working"));
            tokio::task::spawn_blocking(work).await.unwrap();
        });
    });
    let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    assert_eq!(text.lines().count(), 2, "{text}");
    for (line, message) in text.lines().zip(["awake", "working"]) {
        assert!(
            line.starts_with("90.001000s server ") && line.ends_with(message),
            "{text}"
        );
    }
}
