//! Runs a task per connection, up to a limit, and waits for them after a signal.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::{Code, Error, log};
use crate::units::parse_duration;

/// The backoff after a failed `accept`. The usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

// The options that both ends of a tunnel have.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Options {
    /// Disable forward error correction. On a lossy path, it can triple the traffic of small
    /// messages
    #[arg(long)]
    pub(super) no_fec: bool,
    /// Reset further connections while this many are open
    #[arg(long, value_name = "COUNT", default_value_t = 4_096, value_parser = clap::value_parser!(u32).range(1..))]
    max_connections: u32,
    /// After SIGTERM or Ctrl-C, how long open connections may continue
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    drain: Duration,
}

/// Returns a channel with a message for each SIGINT, SIGTERM or SIGHUP.
pub(super) fn signals() -> Result<mpsc::Receiver<()>, Error> {
    let (sender, receiver) = mpsc::channel(2);
    let installed = ctrlc::set_handler(move || _ = sender.try_send(()));
    installed
        .map_err(|error| Error::new(Code::Other, format!("cannot handle signals: {error}")))?;
    Ok(receiver)
}

/// Serves connections until a signal arrives. The `accept` closure owns the listener, and is
/// dropped on the signal to close the listener.
pub(super) async fn run<S, F>(
    mut signals: mpsc::Receiver<()>,
    options: Options,
    accept: impl AsyncFn() -> io::Result<(S, SocketAddr)>,
    serve: impl Fn(S) -> F,
    refuse: impl Fn(S),
) where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = signals.recv() => break,
            Some(_) = tasks.join_next() => continue,
            accepted = accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) if tasks.len() < options.max_connections as usize => {
                let serving = serve(stream);
                tasks.spawn(async move {
                    serving
                        .await
                        .map_err(|error| log(format_args!("{peer}: {error}")))
                });
            }
            Ok((stream, peer)) => {
                log(format_args!(
                    "{peer}: refused at the limit of {} connections",
                    options.max_connections
                ));
                refuse(stream);
            }
            Err(error) => {
                log(format_args!("cannot accept a connection: {error}"));
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(accept);
    if !tasks.is_empty() {
        log(format_args!(
            "draining: waiting up to {:?} for the open connections ({})",
            options.drain,
            tasks.len()
        ));
    }
    tokio::select! {
        _ = timeout(options.drain, async { while tasks.join_next().await.is_some() {} }) => {}
        _ = signals.recv() => {}
    }
    if !tasks.is_empty() {
        log(format_args!(
            "resetting the open connections ({})",
            tasks.len()
        ));
    }
    tasks.shutdown().await;
}
