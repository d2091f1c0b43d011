//! The `tunnel connect` command.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::Delivered;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dialer::Dialer;
use super::named::{self, Listeners, Named};
use super::protocol::{Action, ServiceName};
use super::reverse::{Announced, Reverse};
use super::runs::{Earlier, Run};
use super::service::{self, Service};
use super::{ConnectOptions, pipe, request};
use crate::error::{Code, Error, log};
use crate::metrics::Serving;
use crate::signals;

/// How long the first connections wait for the startup check, which takes a place at the server.
const CHECK_WAIT: Duration = Duration::from_millis(250);

pub(super) async fn run(flags: ConnectOptions, metrics: Serving) -> Result<(), Error> {
    let config = flags.tcp.apply(flags.keys.config(&flags.server)?);
    let options = flags.options;
    if let Some(name) = flags.stdio {
        let dialer = Dialer::new(flags.server, config, options, None, Vec::new());
        return stdio(&dialer, &name.unwrap_or_default()).await;
    }
    let targets = named::targets(flags.to)?;
    service::start_log()?;
    let listeners = Listeners::bind(&flags.listen)?;
    let mut stop = signals::drain()?;
    listeners.announce();
    let (run, earlier) = begin_run(&flags.server, flags.keys.file()).unzip();
    let id = run.as_ref().map(|it| it.id);
    let dialer = Dialer::new(flags.server, config, options, id, listeners.addresses());
    let dialer = Arc::new(dialer);
    let (mut tasks, (announcements, announced)) = (JoinSet::new(), mpsc::channel(1));
    if let Some(earlier) = earlier {
        let dialer = dialer.clone();
        tokio::spawn(async move { earlier.end_all(|run| dialer.end(run)).await });
    }
    for name in BTreeSet::from_iter(flags.listen.into_iter().map(|it| it.name)) {
        let dialer = dialer.clone();
        tasks.spawn(async move {
            if let Err(error) = check(&dialer, &name).await {
                log(format_args!("warning: {}{error}", name.prefix()));
            }
        });
    }
    let checked = async { while tasks.join_next().await.is_some() {} };
    let _ = timeout(CHECK_WAIT, checked).await;
    for (name, target) in targets {
        let dialer = dialer.clone();
        let reverse = Reverse {
            name,
            target,
            dialer,
        };
        tasks.spawn(Arc::new(reverse).run(announcements.clone()));
    }
    let client = Client {
        listeners,
        announced,
        dialer,
        _tasks: tasks,
    };
    let limit = options.max_connections();
    let is_drained = service::run(&mut stop, metrics, client, limit, options).await;
    // The resets of other connections may be lost, so the next run repeats them.
    if let Some(run) = run.filter(|_| is_drained) {
        run.finish();
    }
    service::result_after(&stop)
}

fn begin_run(server: &str, key: Option<&Path>) -> Option<(Run, Earlier)> {
    let warn = |error: &io::Error| {
        log(format_args!(
            "warning: if this client is killed, the server keeps its connections for --outage; \
             set STATE_DIRECTORY to a writable directory: {error}"
        ));
    };
    Run::begin(server, key).inspect_err(warn).ok()
}

/// Finds a wrong key or name before a program needs the tunnel.
async fn check(dialer: &Dialer, name: &ServiceName) -> Result<(), Error> {
    let (mut remote, _permit) = dialer.open(Action::Check, name).await?;
    let confirmed = async {
        if request::is_supported(&remote) {
            request::confirmation(&mut remote).await?;
            return remote.set_linger(None);
        }
        // A server of version 1 shows that it accepts the key only by an acknowledgement.
        remote.shutdown().await?;
        remote.wait_delivered(Delivered::Acked).await
    };
    let confirmed = confirmed.await;
    confirmed.map_err(|error| Error::lost(pipe::explain(Some(&remote), error)))
}

struct Client {
    listeners: Listeners,
    announced: mpsc::Receiver<(Announced, SocketAddr)>,
    dialer: Arc<Dialer>,
    /// The checks and control connections, which end with the listeners.
    _tasks: JoinSet<()>,
}

enum Incoming {
    Local(Named<TcpStream>),
    Reverse(Announced),
}

impl Service for Client {
    type Stream = Incoming;

    async fn accept(&mut self) -> io::Result<(Incoming, SocketAddr)> {
        tokio::select! {
            accepted = self.listeners.accept() => {
                accepted.map(|(local, peer)| (Incoming::Local(local), peer))
            }
            Some((it, server)) = self.announced.recv() => Ok((Incoming::Reverse(it), server)),
        }
    }

    fn serve(
        &self,
        incoming: Incoming,
        _: SocketAddr,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let dialer = self.dialer.clone();
        async move {
            let Named { name, value } = match incoming {
                Incoming::Local(local) => local,
                Incoming::Reverse(announced) => return announced.carry().await,
            };
            let carried = match dialer.open(Action::Connect, &name).await {
                Ok((remote, _permit)) => pipe::join(value, remote).await.map_err(Error::lost),
                Err(error) => Err(error),
            };
            carried.map_err(|error| error.prefixed(&name.prefix()))
        }
    }

    /// All connections lead to one server. While it is silent, a new one would not work either.
    fn admit(&self, _: &Incoming, open: usize, limit: usize) -> Result<(), String> {
        service::require_room(open < limit, limit)
    }

    fn refuse(&self, incoming: Incoming) {
        if let Incoming::Reverse(announced) = incoming {
            announced.refuse();
        }
    }
}

async fn stdio(dialer: &Dialer, name: &ServiceName) -> Result<(), Error> {
    let (sender, mut signals) = mpsc::channel(1);
    signals::interrupt("")?.subscribe(move || _ = sender.try_send(()));
    let session = async {
        let (remote, _permit) = dialer.open(Action::Connect, name).await?;
        let result = super::stdio::carry(&remote).await;
        result.map_err(|error| Error::lost(pipe::explain(Some(&remote), error)))
    };
    tokio::select! {
        result = session => result,
        // Exit silently: ssh sends SIGHUP to its ProxyCommand after each session, and would show
        // any message to the user.
        _ = signals.recv() => Err(Error::new(Code::Interrupted, "")),
    }
}
