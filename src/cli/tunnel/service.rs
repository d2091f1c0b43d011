//! Runs a task per connection, up to a limit, and waits for them after a signal.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::tokio::Stream;
use aqueduct::{Config, Keepalive};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::protocol::VERSION;
use crate::backoff::Backoff;
use crate::error::{Code, Error, log};
use crate::log_queue::{self, Log};
use crate::metrics::Serving;
use crate::outage::Outage;
use crate::signals::{Signal, Signals};
use crate::units::parse_duration;

const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The server's first probe waits this much longer, so that the client's makes it unnecessary.
pub(super) const SERVER_LAG: Duration = Duration::from_secs(1);
/// The descriptors that are left for listeners, event loops, lookups and key files.
const DESCRIPTORS_RESERVED: usize = 48;

// The options that both ends of a tunnel have.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Options {
    /// Disable forward error correction. On a lossy path, it can triple the traffic of small
    /// messages and handshakes
    #[arg(long)]
    no_fec: bool,
    /// Reset further connections while this many are open. A server first resets a silent one
    ///
    /// That is the connection whose tunnel client has not responded for longest, if that is 20 s or
    /// more, or less with an --outage below a minute.
    ///
    /// Both ends raise their descriptor limit to the hard limit, and keep 48 descriptors for
    /// listeners, event loops, lookups and key files. Each connection takes one of the others at
    /// each end. A server accepts no more connections than it has descriptors for, and with --tcp
    /// three for every eight.
    ///
    /// A client allows three more descriptors for a connection with its own UDP socket, because a
    /// failover can take that many. It takes them from those beyond this limit, but gives at least
    /// one connection per 32 descriptors its own socket. Further connections share one socket, and
    /// so cannot fail over to another.
    #[arg(long, value_name = "COUNT", default_value_t = 4_096, value_parser = clap::value_parser!(u32).range(1..))]
    max_connections: u32,
    /// After SIGTERM, SIGHUP or Ctrl-C, how long open connections may continue
    ///
    /// New connections are refused meanwhile, and a second signal ends the wait. The port of a
    /// server's --tcp closes at once, so a health check fails. The exit code is 130 after SIGHUP, and
    /// otherwise 0. Keep the time short if a supervisor starts the next process only after this one.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    drain: Duration,
    #[command(flatten)]
    outage: Outage,
}

pub(super) fn client_config(config: Config, outage: Outage) -> Config {
    let config = config.with_nodelay(true).with_role(VERSION);
    outage.client(config, KEEPALIVE_IDLE, KEEPALIVE_INTERVAL)
}

pub(super) fn server_config(config: Config, outage: Outage) -> Config {
    let (idle, interval) = (KEEPALIVE_IDLE + SERVER_LAG, KEEPALIVE_INTERVAL - SERVER_LAG);
    outage.server(client_config(config, outage), idle, interval)
}

impl Options {
    pub(super) fn client_config(self, config: Config) -> Config {
        client_config(config.with_fec(!self.no_fec), self.outage)
    }

    pub(super) fn server_config(self, config: Config) -> Config {
        server_config(config.with_fec(!self.no_fec), self.outage)
    }

    pub(super) fn max_connections(self) -> usize {
        self.max_connections as usize
    }
}

/// Makes a control connection fail after about 25 s of silence, whatever `--outage` says. A new one
/// loses nothing, and reaches a server that has restarted or moved. Its probes start `lag` late.
pub(super) fn watch_control(control: &Stream, lag: Duration) -> io::Result<()> {
    control.set_user_timeout(Some(Duration::from_secs(15)))?;
    control.set_keepalive(Some(Keepalive {
        idle: KEEPALIVE_IDLE + lag,
        interval: Duration::from_secs(2),
        count: 5,
    }))
}

/// Returns how many descriptors the connections may use in all.
pub(super) fn descriptors() -> usize {
    // This only reads the limit, because it never lowers it.
    let limit = rlimit::increase_nofile_limit(0).ok().filter(|_| cfg!(unix));
    let limit = limit.and_then(|it| usize::try_from(it).ok());
    limit.map_or(usize::MAX, |it| {
        it.saturating_sub(DESCRIPTORS_RESERVED).max(1)
    })
}

/// One end of a tunnel. Dropping it closes its listeners.
pub(super) trait Service {
    type Stream;

    async fn accept(&mut self) -> io::Result<(Self::Stream, SocketAddr)>;

    fn serve(
        &self,
        stream: Self::Stream,
        peer: SocketAddr,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static;

    /// Decides whether `stream` may join the `open` connections, and may end one to make room.
    fn admit(&self, stream: &Self::Stream, open: usize, limit: usize) -> Result<(), String>;

    fn refuse(&self, stream: Self::Stream);
}

/// Returns the reason for a refusal, unless there is room.
pub(super) fn require_room(has_room: bool, limit: usize) -> Result<(), String> {
    match has_room {
        true => Ok(()),
        false => Err(format!("refused at the limit of {limit} connections")),
    }
}

/// Logs the library's events and silent peers too, and keeps a blocked stderr from stalling the connections.
pub(super) fn start_log() -> Result<(), Error> {
    crate::logging::add_time();
    crate::logging::show_events_on(|| Log::Stderr);
    log_queue::write_in_background().map_err(Error::other)?;
    crate::silence::watch(|line| log(line))
}

/// Serves up to `limit` connections at a time, until a signal arrives. Returns whether they have all
/// ended by themselves.
pub(super) async fn run(
    stop: &mut Signals,
    metrics: Serving,
    mut service: impl Service,
    limit: usize,
    options: Options,
) -> bool {
    let (mut tasks, mut backoff) = (JoinSet::new(), Backoff::default());
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.wait() => break,
            Some(_) = tasks.join_next() => continue,
            accepted = service.accept() => accepted,
        };
        match accepted.inspect(|_| backoff.reset()) {
            Ok((stream, peer)) => {
                if let Err(why) = service.admit(&stream, tasks.len(), limit) {
                    log(format_args!("{peer}: {why}"));
                    service.refuse(stream);
                    continue;
                }
                let serving = service.serve(stream, peer);
                tasks.spawn(async move {
                    serving
                        .await
                        .map_err(|error| log(format_args!("{peer}: {error}")))
                });
            }
            Err(error) => {
                log(format_args!("cannot accept a connection: {error}"));
                // The usual cause is a lack of descriptors, which the end of a connection cures.
                tokio::select! {
                    () = sleep(backoff.next_local()) => {}
                    Some(_) = tasks.join_next() => {}
                }
            }
        }
    }
    // A successor needs all ports.
    drop((metrics, service));
    if !tasks.is_empty() {
        log(format_args!(
            "draining: waiting up to {:?} for the open connections ({})",
            options.drain,
            tasks.len()
        ));
    }
    tokio::select! {
        _ = timeout(options.drain, async { while tasks.join_next().await.is_some() {} }) => {}
        () = stop.wait() => {}
    }
    let is_drained = tasks.is_empty();
    if !is_drained {
        log(format_args!(
            "resetting the open connections ({})",
            tasks.len()
        ));
    }
    tasks.shutdown().await;
    is_drained
}

/// SIGHUP often asks for a reload, so it gives an error, after which a supervisor starts the service
/// again.
pub(super) fn result_after(signals: &Signals) -> Result<(), Error> {
    match signals.contains(Signal::Hangup) {
        true => Err(Error::new(Code::Interrupted, "stopped by SIGHUP")),
        false => Ok(()),
    }
}
