//! The one clock of a world.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use aqueduct::sim::tokio::{Listener, LogTime, Stream};
use aqueduct::sim::{Link, seed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, interval, sleep, timeout};

use super::{DELAY, SECOND, two_hosts};

const MILLISECOND: Duration = Duration::from_millis(1);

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
fn a_kill_does_not_wait_for_a_blocked_worker() {
    let (mut world, host, _) = two_hosts(seed(1), Link::new());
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
