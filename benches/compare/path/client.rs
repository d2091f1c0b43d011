//! The sending side, which runs concurrent timed flows.
#![allow(clippy::disallowed_methods, reason = "a measurement reads the clock")]

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use aqueduct_transports::duplex::{Counters, Duplex, kernel_counters};
use serde::{Deserialize, Serialize};

use crate::content::fill;
use crate::order::{Answer, Order};
use crate::stack::Stack;

const WRITE: usize = 64 << 10;

/// The measurements of one flow.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Flow {
    pub(crate) stack: String,
    /// The goodput in Mbit/s, excluding the warm-up period.
    pub(crate) goodput: f64,
    /// The goodput in Mbit/s, including the warm-up period.
    pub(crate) overall: f64,
    /// The fraction of packets that were retransmitted. For kernel TCP, this is measured over all
    /// TCP flows together.
    pub(crate) retransmitted: f64,
    /// The transport's final statistics, as text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) info: String,
}

/// Runs one flow per transport stack concurrently. `apart` is the delay between the starts of
/// consecutive flows. Each flow's goodput is measured between the times `skip` and `until`, both
/// counted from its own start.
pub(crate) fn flows(
    to: SocketAddr,
    stacks: &[Stack],
    apart: Duration,
    skip: Duration,
    until: Duration,
) -> io::Result<Vec<Flow>> {
    thread::scope(|scope| {
        let flows: Vec<_> = (1..)
            .zip(stacks)
            .map(|(seed, stack)| {
                if seed > 1 {
                    thread::sleep(apart);
                }
                scope.spawn(move || timed(to, stack, seed, skip, until))
            })
            .collect();
        flows
            .into_iter()
            .map(|flow| {
                flow.join()
                    .map_err(|_| io::Error::other("a flow panicked"))?
            })
            .collect()
    })
}

fn timed(
    to: SocketAddr,
    stack: &Stack,
    seed: u64,
    skip: Duration,
    until: Duration,
) -> io::Result<Flow> {
    let mut connection = stack.connect(to)?;
    Order::Timed { skip, until }.write(seed, &[], &mut connection)?;
    let mut writer = connection.try_clone_boxed()?;
    let done = AtomicBool::new(false);
    let answer = thread::scope(|scope| {
        let done = &done;
        scope.spawn(move || write_until(&mut *writer, seed, done));
        let answer = Answer::read(&mut connection);
        done.store(true, Ordering::Relaxed);
        answer
    })?;
    if !answer.right {
        return Err(io::Error::other("the content arrived altered"));
    }
    let rate = |bytes: u64, time: Duration| bytes as f64 * 8.0 / time.as_secs_f64() / 1e6;
    let Counters {
        sent,
        retransmitted,
    } = counters(&*connection)?;
    Ok(Flow {
        stack: stack.to_string(),
        goodput: rate(answer.counted, until - skip),
        overall: rate(answer.before + answer.counted, until),
        retransmitted: retransmitted as f64 / sent.max(1) as f64,
        info: connection.describe(),
    })
}

/// Connects, sends `bytes`, and waits for the response. The server prints the time.
pub(crate) fn transfer(to: SocketAddr, stack: &Stack, bytes: u64) -> io::Result<()> {
    const SEED: u64 = 1;
    let started = SystemTime::now();
    let mut connection = stack.connect(to)?;
    // Nagle's algorithm could hold the last bytes back for a round trip.
    connection.set_nodelay()?;
    let mut buffer = vec![0; WRITE];
    for offset in (0..bytes).step_by(WRITE) {
        let content = &mut buffer[..WRITE.min((bytes - offset) as usize)];
        fill(SEED, offset, content);
        match offset {
            0 => Order::Whole { bytes, started }.write(SEED, content, &mut connection)?,
            _ => connection.write_all(content)?,
        }
    }
    Answer::read(&mut connection).map(drop)
}

/// Writes test data until `done` is set or a write fails.
fn write_until(to: &mut dyn Duplex, seed: u64, done: &AtomicBool) {
    let mut buffer = vec![0; WRITE];
    let mut offset = 0;
    while !done.load(Ordering::Relaxed) {
        fill(seed, offset, &mut buffer);
        if to.write_all(&buffer).is_err() {
            return;
        }
        offset += WRITE as u64;
    }
}

fn counters(connection: &dyn Duplex) -> io::Result<Counters> {
    connection.counters().map_or_else(kernel_counters, Ok)
}
