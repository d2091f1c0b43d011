//! Measures the latency of echoes and responses.

use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crate::content::{Checker, fill};
use crate::order::Order;
use crate::stack::Stack;

/// What the server sends for each message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Reply {
    /// The message itself
    Echo,
    /// That many bytes, for a request of one byte
    Response,
}

impl Reply {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Reply::Echo => "echo",
            Reply::Response => "response",
        }
    }
}

/// Sends one message per interval. Returns the seconds from each scheduled send until its reply.
pub(crate) fn replies(
    to: SocketAddr,
    stack: &Stack,
    reply: Reply,
    bytes: usize,
    interval: Duration,
    times: u32,
) -> io::Result<Vec<f64>> {
    let mut connection = stack.connect(to)?;
    connection.set_nodelay()?;
    let (order, request_bytes) = match reply {
        Reply::Echo => (Order::Echo, bytes),
        Reply::Response => (
            Order::Respond {
                bytes: bytes as u64,
            },
            1,
        ),
    };
    order.write(1, &[0], &mut connection)?;
    connection.read_exact(&mut [0])?;
    let (mut writer, start) = (connection.try_clone_boxed()?, Instant::now());
    thread::spawn(move || {
        let mut message = vec![0; request_bytes];
        (0..times).try_for_each(|number| {
            fill(1, u64::from(number) * bytes as u64, &mut message);
            thread::sleep((interval * number).saturating_sub(start.elapsed()));
            writer.write_all(&message)
        })
    });
    let (mut checker, mut echo) = (Checker::new(1), vec![0; bytes]);
    let receive = |number| {
        connection.read_exact(&mut echo)?;
        checker.take(&echo);
        match checker.is_right() {
            true => Ok((start.elapsed() - interval * number).as_secs_f64()),
            false => Err(io::Error::other("the content arrived altered")),
        }
    };
    (0..times).map(receive).collect()
}
