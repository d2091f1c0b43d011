//! The receiving side, which counts and verifies the data and reports the result.
#![allow(clippy::disallowed_methods, reason = "a measurement reads the clock")]

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct_transports::duplex::Duplex;
use serde::{Deserialize, Serialize};

use crate::content::{Checker, fill};
use crate::order::{Answer, Order};
use crate::stack::{Handler, Stack, serve_both};

const READ: usize = 256 << 10;

/// The bytes received from all timed flows.
static RECEIVED: AtomicU64 = AtomicU64::new(0);
/// Whether a byte of a timed flow was wrong.
static ALTERED: AtomicBool = AtomicBool::new(false);

/// What the server has received by a whole second after its start.
#[derive(Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) second: u64,
    pub(crate) received: u64,
    pub(crate) altered: bool,
}

/// The end of a whole transfer.
#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    /// The time from the start of the client's connect until the server has read the last byte.
    pub(crate) seconds: f64,
    pub(crate) intact: bool,
}

/// Prints the [`Progress`] once per second. Unlike a flow's answer, it also covers a stalled flow.
pub(crate) fn print_progress() -> io::Result<()> {
    let begin = Instant::now();
    (1..).try_for_each(|second| {
        thread::sleep(Duration::from_secs(second).saturating_sub(begin.elapsed()));
        let progress = Progress {
            second,
            received: RECEIVED.load(Ordering::Relaxed),
            altered: ALTERED.load(Ordering::Relaxed),
        };
        println!("{}", serde_json::to_string(&progress)?);
        Ok(())
    })
}

/// Serves flows of `stack`, or else of plaintext TCP and aqueduct, until the process is killed.
pub(crate) fn run(at: SocketAddr, stack: Option<Stack>) -> io::Result<()> {
    let handler: Handler = |mut connection| {
        if let Err(error) = serve(&mut *connection) {
            eprintln!("a flow ended early: {error}");
        }
    };
    match stack {
        Some(stack) => stack.serve(at, handler),
        None => serve_both(at, handler),
    }
}

fn serve(connection: &mut dyn Duplex) -> io::Result<()> {
    let (order, seed) = Order::read(connection)?;
    let mut buffer = vec![0; READ];
    let answer = match order {
        Order::Echo => {
            connection.set_nodelay()?;
            loop {
                match connection.read(&mut buffer)? {
                    0 => return Ok(()),
                    len => connection.write_all(&buffer[..len])?,
                }
            }
        }
        Order::Respond { bytes } => return respond(connection, seed, bytes),
        Order::Timed { skip, until } => {
            let begin = Instant::now();
            let mut checker = Checker::new(seed);
            let mut before = 0;
            loop {
                let elapsed = begin.elapsed();
                if elapsed < skip {
                    before = checker.total();
                }
                if elapsed >= until {
                    break;
                }
                let len = take(connection, &mut checker, &mut buffer)?;
                if len == 0 {
                    break;
                }
                RECEIVED.fetch_add(len as u64, Ordering::Relaxed);
                ALTERED.fetch_or(!checker.is_right(), Ordering::Relaxed);
            }
            answer(&checker, before)
        }
        Order::Whole { bytes, started } => {
            let mut checker = Checker::new(seed);
            while checker.total() < bytes && take(connection, &mut checker, &mut buffer)? > 0 {}
            let transfer = Transfer {
                seconds: started.elapsed().map_err(io::Error::other)?.as_secs_f64(),
                intact: checker.is_right() && checker.total() == bytes,
            };
            println!("{}", serde_json::to_string(&transfer)?);
            answer(&checker, 0)
        }
    };
    answer.write(connection)?;
    connection.finish_writing()?;
    // Wait for the client to close, and discard any further data.
    while connection.read(&mut buffer)? > 0 {}
    Ok(())
}

fn respond(connection: &mut dyn Duplex, seed: u64, bytes: u64) -> io::Result<()> {
    connection.set_nodelay()?;
    let (mut request, mut response, mut offset) = ([0], vec![0; bytes as usize], 0);
    connection.read_exact(&mut request)?;
    connection.write_all(&request)?;
    while connection.read(&mut request)? > 0 {
        fill(seed, offset, &mut response);
        connection.write_all(&response)?;
        offset += bytes;
    }
    Ok(())
}

fn take(
    connection: &mut dyn Duplex,
    checker: &mut Checker,
    buffer: &mut [u8],
) -> io::Result<usize> {
    let len = connection.read(buffer)?;
    checker.take(&buffer[..len]);
    Ok(len)
}

fn answer(checker: &Checker, before: u64) -> Answer {
    Answer {
        before,
        counted: checker.total() - before,
        right: checker.is_right(),
    }
}
