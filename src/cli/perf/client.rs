//! `perf connect`: runs the measurements one after another.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::tokio::resolvable;
use aqueduct::{CloseReason, Endpoint, EndpointBuilder, Stream};

use super::diagnosis;
use super::flow::{self, Connection};
use super::protocol::{
    self, CONNECT_TIMEOUT, Direction, Greeting, INTERVALS, Load, Received, Request, Sent, Token,
};
use super::report::{Ping, Report, Test, Transport};
use crate::dial::{race, wildcard};
use crate::error::{Code, Error, log};
use crate::threads;
use crate::transfer::report::escaped;
use crate::transfer::send::resolve;
use crate::transport::{Server, reason};

const IDLE_PINGS: usize = 10;
const PING_PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of RTT samples per measurement. A long measurement spaces them further apart.
const PINGS_MAX: u32 = 1_000;

pub(super) struct Plan<'s> {
    pub(super) server: &'s str,
    pub(super) direction: Option<Direction>,
    pub(super) time: Duration,
    pub(super) rate: Option<f64>,
    pub(super) with_tcp: bool,
}

struct Client {
    endpoint: Endpoint,
    server: SocketAddr,
    token: Token,
    server_algorithm: Option<String>,
}

/// Adds each measurement to `report` as it finishes.
pub(super) fn measure(
    plan: &Plan<'_>,
    builder: EndpointBuilder,
    report: &mut Report,
) -> Result<(), Error> {
    let addresses = resolve(&resolvable(plan.server))?;
    let connected = connect(&addresses, &builder);
    let (mut client, stream) = match connected {
        Ok(connected) => connected,
        Err(error) if is_udp_blocked(&error, &addresses) => {
            report
                .diagnoses
                .push(diagnosis::udp_blocked(addresses[0].port()));
            return Err(Error::new(Code::Connect, "no response over UDP"));
        }
        Err(error) => return Err(Error::connect(plan.server, &error)),
    };
    Server::Perf.check(&stream).map_err(Error::lost)?;
    let first = client
        .request(Connection::Aqueduct(stream), None)
        .map_err(Error::lost)?;
    client.token = protocol::read::<Greeting>(&mut &first)
        .map_err(Error::lost)?
        .token;
    client
        .run(plan, Transport::Aqueduct, &first, report)
        .map_err(Error::lost)?;
    if plan.with_tcp {
        let compared = client.open(Transport::Tcp, None).and_then(|echo| {
            client.server_algorithm = protocol::read::<Greeting>(&mut &echo)?.algorithm;
            client.run(plan, Transport::Tcp, &echo, report)
        });
        if let Err(error) = compared {
            log(format_args!(
                "warning: the comparison over TCP port {} failed: {error}",
                client.server.port()
            ));
        }
    }
    Ok(())
}

/// Races the addresses, each on an endpoint of its own.
fn connect(addresses: &[SocketAddr], builder: &EndpointBuilder) -> io::Result<(Client, Stream)> {
    let attempt = |server| {
        let builder = builder.clone();
        let connect = move || {
            let endpoint = builder.bind(wildcard(server))?;
            let stream = endpoint.connect(server)?;
            let client = Client {
                endpoint,
                server,
                token: Token::default(),
                server_algorithm: None,
            };
            Ok((client, stream))
        };
        async { threads::background(connect)?.await }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    runtime.block_on(race(addresses, attempt))
}

/// Returns whether a handshake went unanswered although the host accepts TCP on that port.
fn is_udp_blocked(error: &io::Error, addresses: &[SocketAddr]) -> bool {
    // A firewall may drop the packets, or answer them with an ICMP error.
    matches!(
        reason(error),
        Some(
            CloseReason::ConnectTimedOut { .. }
                | CloseReason::Refused
                | CloseReason::OtherServer
                | CloseReason::Unreachable(_)
        )
    ) && addresses
        .iter()
        .any(|it| TcpStream::connect_timeout(it, CONNECT_TIMEOUT).is_ok())
}

impl Client {
    fn request(&self, connection: Connection, load: Option<Load>) -> io::Result<Connection> {
        let (connection, token) = (connection.configured()?, self.token);
        Request { token, load }.write(&mut &connection)?;
        Ok(connection)
    }

    fn open(&self, transport: Transport, load: Option<Load>) -> io::Result<Connection> {
        let connection = match transport {
            Transport::Aqueduct => Connection::Aqueduct(self.endpoint.connect(self.server)?),
            Transport::Tcp => {
                Connection::Tcp(TcpStream::connect_timeout(&self.server, CONNECT_TIMEOUT)?)
            }
        };
        self.request(connection, load)
    }

    fn run(
        &self,
        plan: &Plan<'_>,
        transport: Transport,
        echo: &Connection,
        report: &mut Report,
    ) -> io::Result<()> {
        for direction in plan
            .direction
            .map_or(vec![Direction::Up, Direction::Down], |it| vec![it])
        {
            log(format_args!(
                "measuring {transport} {direction} for {:?}",
                plan.time
            ));
            let idle = pings(echo, PING_PAUSE, |count| count == IDLE_PINGS)?;
            let load = Load {
                direction,
                time: plan.time,
                rate: plan.rate,
            };
            let connection = self.open(transport, Some(load))?;
            let (loaded, carried) = thread::scope(|scope| {
                let flow = threads::scoped(scope, move || carry(&connection, load))?;
                let loaded = pings(echo, PING_PAUSE.max(plan.time / PINGS_MAX), |_| {
                    flow.is_finished()
                });
                io::Result::Ok((loaded, flow.join().expect("a flow does not panic")))
            })?;
            let ((received, sent), loaded) = (carried?, loaded?);
            report.tests.push(Test {
                tcp_algorithm: match direction {
                    Direction::Up => echo.algorithm(),
                    Direction::Down => self.server_algorithm.as_ref().map(escaped),
                },
                ..Test::new(transport, load, (&received, sent), (&idle, loaded))
            });
        }
        // The response follows what is still queued on the path, so the run's traffic includes that.
        pings(echo, Duration::ZERO, |count| count == 1).map(drop)
    }
}

/// Measures round-trip times on a separate connection, until `is_done` returns true for the number
/// of samples.
fn pings(
    mut echo: &Connection,
    pause: Duration,
    is_done: impl Fn(usize) -> bool,
) -> io::Result<Vec<Ping>> {
    let (start, mut pings) = (Instant::now(), Vec::new());
    while !is_done(pings.len()) {
        let at = start.elapsed();
        echo.write_all(&[0])?;
        echo.read_exact(&mut [0])?;
        let rtt_ms = (start.elapsed() - at).as_secs_f64() * 1e3;
        pings.push(Ping {
            at_s: at.as_secs_f64(),
            rtt_ms,
        });
        thread::sleep(pause);
    }
    Ok(pings)
}

fn carry(connection: &Connection, load: Load) -> io::Result<(Received, Option<Sent>)> {
    let mut sent = None;
    if load.direction == Direction::Up {
        connection.set_timeouts(load.time + flow::TIMEOUT, flow::TIMEOUT)?;
        let received = thread::scope(|scope| {
            let result = threads::scoped(scope, || protocol::read(&mut { connection }))?;
            flow::send(
                connection,
                load,
                || result.is_finished(),
                |latest| sent = Some(latest),
            )?;
            result.join().expect("reading does not panic")
        })?;
        return Ok((received, sent));
    }
    let received = flow::receive(connection, load)?;
    if let Some(stream) = connection.aqueduct() {
        let mut message = [0; 1_024];
        for _ in 0..2 * INTERVALS {
            let Ok(len) = stream.try_recv_datagram(&mut message) else {
                break;
            };
            sent = Some(protocol::read(&mut &message[..len])?);
        }
    }
    Ok((received, sent))
}
