//! The server's side of the reverse direction: TCP ports whose connections a client carries.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aqueduct::tokio::Stream;
use aqueduct_secure::{PeerKey, read_public_keys};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::named::{CONNECT_TIMEOUT, Named};
use super::protocol::ServiceName;
use super::waiting::Waiting;
use super::{pipe, request, service};
use crate::address::ListenAddress;
use crate::clients::Admitted;
use crate::error::{Code, Error};

/// How long a TCP connection waits for the client, which first connects to its own target.
const ACCEPT_TIMEOUT: Duration = CONNECT_TIMEOUT.saturating_add(Duration::from_secs(10));

pub(super) struct Port {
    /// The keys that may serve the port. It is empty only with `--insecure`.
    owners: Vec<PeerKey>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The ID of the control connection that serves the port.
    control: Option<u64>,
    is_closed: bool,
    /// The TCP connections that wait for the client, by ID.
    waiting: Waiting<oneshot::Sender<(Stream, Admitted)>>,
    last_id: u64,
}

/// Returns the port of each `--listen` by its name.
pub(super) fn load(
    listen: &[Named<ListenAddress>],
    owners: &[Named<Vec<PathBuf>>],
    is_secure: bool,
) -> Result<BTreeMap<ServiceName, Arc<Port>>, Error> {
    let usage = |text| Error::new(Code::Usage, text);
    let mut keys = BTreeMap::from_iter(listen.iter().map(|it| (it.name.clone(), Vec::new())));
    for Named { name, value } in owners {
        let keys = keys.get_mut(name);
        let keys = keys.ok_or_else(|| usage(format!("--owner needs a --listen {name}")))?;
        for path in value {
            keys.extend(read_public_keys(path).map_err(|error| usage(error.to_string()))?);
        }
    }
    // IDs start at random, so that one from before a restart matches no connection.
    let last_id = getrandom::u64().map_err(|error| Error::new(Code::Other, error))? >> 1;
    let port = |(name, owners): (ServiceName, Vec<PeerKey>)| {
        if is_secure && owners.is_empty() {
            return Err(usage(format!("the --listen {name} needs an --owner")));
        }
        let state = watch::Sender::new(State {
            last_id,
            ..State::default()
        });
        Ok((name, Arc::new(Port { owners, state })))
    };
    keys.into_iter().map(port).collect()
}

impl Port {
    pub(super) fn is_owner(&self, client: &Stream) -> bool {
        let key = client.peer_key();
        key.map_or(self.owners.is_empty(), |key| self.owners.contains(&key))
    }

    /// Has the client open a connection for `local`, and joins the two.
    pub(super) async fn carry(&self, local: TcpStream) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        let mut id = None;
        self.state.send_if_modified(|state| {
            if state.control.is_some() {
                state.last_id += 1;
                state.waiting.insert(*id.insert(state.last_id), sender);
            }
            id.is_some()
        });
        let failed = |why| Error::new(Code::Connect, why);
        let id = id.ok_or_else(|| failed("no client serves this port"))?;
        let accepted = timeout(ACCEPT_TIMEOUT, receiver).await;
        self.remove(id);
        let (remote, admitted) = accepted
            .map_err(|_| failed("the client did not respond"))?
            .map_err(|_| failed("the client refused the connection, or is gone"))?;
        let joined = pipe::join_admitted(local, remote, &admitted).await;
        joined.map_err(Error::lost)
    }

    /// Hands `remote` to the TCP connection with `id`. Drops it if that no longer waits.
    pub(super) fn accept(&self, id: u64, remote: Stream, admitted: Admitted) {
        let mut taken = None;
        self.state
            .send_modify(|it| taken = it.waiting.on_answer(id, Instant::now()));
        if let Some(waiting) = taken {
            admitted.mark_visitor();
            let _ = waiting.send((remote, admitted));
        }
    }

    fn remove(&self, id: u64) {
        self.state
            .send_if_modified(|it| it.waiting.remove(id).is_some());
    }

    /// Announces the port's TCP connections on `control`, until it fails or another replaces it.
    /// The newest always wins, because a killed client cannot be told from a silent one.
    pub(super) async fn serve(&self, mut control: Stream) -> io::Result<()> {
        service::watch_control(&control, service::SERVER_LAG)?;
        let mut own = None;
        self.state.send_modify(|state| {
            state.last_id += 1;
            own = Some(state.last_id);
            state.control = own;
            state.waiting.restart();
        });
        let mut changes = self.state.subscribe();
        let work = async {
            request::confirm(&mut control).await?;
            let (from_client, to_client) = control.split();
            tokio::try_join!(
                self.announce(own, to_client),
                self.read_refusals(from_client)
            )
        };
        let result = tokio::select! {
            result = work => result.map(drop),
            _ = changes.wait_for(|it| it.control != own || it.is_closed) => Ok(()),
        };
        self.state.send_modify(|state| match state.control == own {
            true => (state.control, state.waiting) = Default::default(),
            false => control.abort(pipe::REPLACED),
        });
        result
    }

    async fn announce(
        &self,
        own: Option<u64>,
        mut to_client: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut changes = self.state.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let mut ids = Vec::new();
            self.state.send_if_modified(|state| {
                if state.control == own {
                    ids = state.waiting.poll(Instant::now());
                }
                false
            });
            let bytes = Vec::from_iter(ids.into_iter().flat_map(u64::to_be_bytes));
            to_client.write_all(&bytes).await?;
        }
        Ok(())
    }

    async fn read_refusals(&self, mut from_client: impl AsyncRead + Unpin) -> io::Result<()> {
        loop {
            self.remove(from_client.read_u64().await?);
        }
    }

    /// Ends the control connection, which would otherwise delay the server's exit.
    pub(super) fn close(&self) {
        self.state.send_modify(|state| state.is_closed = true);
    }
}
