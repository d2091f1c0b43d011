//! The client's side of the reverse direction: serves a port of the server from a local target.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::tokio::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::dialer::Dialer;
use super::named::Target;
use super::protocol::{Action, ServiceName};
use super::{pipe, request, service};
use crate::backoff::Backoff;
use crate::error::{Error, log};

/// The pause after another client has taken the port, so that two do not alternate quickly.
const PAUSE_REPLACED: Duration = Duration::from_secs(30);
/// The most refusals that wait to be sent. The server times out the connections of further ones.
const REFUSALS_MAX: usize = 4_096;

/// A port of the server, and the target of its connections.
pub(super) struct Reverse {
    pub(super) name: ServiceName,
    pub(super) target: Target,
    pub(super) dialer: Arc<Dialer>,
}

/// A TCP connection that waits at the server.
pub(super) struct Announced {
    reverse: Arc<Reverse>,
    id: u64,
    refusals: mpsc::Sender<u64>,
}

/// Takes each announced connection with the server's address.
pub(super) type Announcements = mpsc::Sender<(Announced, SocketAddr)>;

impl Reverse {
    /// Keeps a control connection open. Logs a failure unless it repeats the last one.
    pub(super) async fn run(self: Arc<Self>, announcements: Announcements) {
        let (mut backoff, mut reported) = (Backoff::default(), String::new());
        loop {
            let mut pause = Duration::ZERO;
            let error = match self.dialer.open(Action::Listen, &self.name).await {
                Ok((mut control, _permit)) => {
                    let start = Instant::now();
                    let served = self.serve(&mut control, &announcements, &mut reported);
                    let Err(error) = served.await else { return };
                    if control.info().reset_code == Some(pipe::REPLACED) {
                        pause = PAUSE_REPLACED;
                    } else if reported.is_empty() && start.elapsed() > Backoff::FIRST {
                        backoff.reset();
                    }
                    Error::lost(pipe::explain(None, error))
                }
                Err(error) => error,
            };
            let text = format!("warning: {}{error}; trying again", self.name.prefix());
            if text != reported {
                log(&text);
                reported = text;
            }
            sleep(backoff.next().max(pause)).await;
        }
    }

    /// Returns `Ok` if the client no longer takes connections.
    async fn serve(
        self: &Arc<Self>,
        control: &mut Stream,
        announcements: &Announcements,
        reported: &mut String,
    ) -> io::Result<()> {
        service::watch_control(control, Duration::ZERO)?;
        request::confirmation(control).await?;
        let server = control.peer_addr()?;
        log(format_args!(
            "{}serving the port of {server}",
            self.name.prefix()
        ));
        reported.clear();
        let (refusals, mut refused) = mpsc::channel(REFUSALS_MAX);
        let (mut from_server, mut to_server) = control.split();
        let read = async {
            loop {
                let announced = Announced {
                    id: from_server.read_u64().await?,
                    reverse: self.clone(),
                    refusals: refusals.clone(),
                };
                if announcements.send((announced, server)).await.is_err() {
                    return Ok(());
                }
            }
        };
        let write = async {
            while let Some(id) = refused.recv().await {
                to_server.write_u64(id).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = read => result,
            result = write => result,
        }
    }
}

impl Announced {
    pub(super) async fn carry(self) -> Result<(), Error> {
        let reverse = &self.reverse;
        let carried = async {
            let local = reverse.target.connect().await?;
            let opened = reverse.dialer.open(Action::Accept(self.id), &reverse.name);
            let (remote, _permit) = opened.await?;
            pipe::join(local, remote).await.map_err(Error::lost)
        };
        let carried = carried.await.inspect_err(|_| self.refuse());
        carried.map_err(|error| error.prefixed(&reverse.name.prefix()))
    }

    /// Has the server reset the TCP connection, if that still waits.
    pub(super) fn refuse(&self) {
        let _ = self.refusals.try_send(self.id);
    }
}
