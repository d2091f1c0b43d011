//! Parses the `NAME=VALUE` flags of a tunnel, and opens the listeners and targets that they name.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::task::{Context, Poll};
use std::time::Duration;

use aqueduct_net::names::Name;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::loopback;
use super::protocol::ServiceName;
use crate::address::{ListenAddress, accept_any, host_and_port};
use crate::dial::{self, race};
use crate::error::{Code, Error, announce, log};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(crate) struct Named<T> {
    pub(super) name: ServiceName,
    pub(super) value: T,
}

pub(super) fn name(text: &str) -> Result<ServiceName, &'static str> {
    let name = ServiceName::parse(text).filter(|it| !it.is_empty());
    name.ok_or("a name has 1 to 64 letters, digits, dots, hyphens and underscores")
}

fn parse<T>(
    text: &str,
    needs_name: bool,
    value: fn(&str) -> Result<T, &'static str>,
) -> Result<Named<T>, &'static str> {
    let (name, rest) = match text.split_once('=') {
        Some((first, rest)) => (name(first)?, rest),
        None if needs_name => return Err("expected NAME= before the value"),
        None => (ServiceName::default(), text),
    };
    value(rest).map(|value| Named { name, value })
}

pub(super) fn target<const NEEDS_NAME: bool>(text: &str) -> Result<Named<String>, &'static str> {
    parse(text, NEEDS_NAME, host_and_port)
}

pub(super) fn listener<const NEEDS_NAME: bool>(
    text: &str,
) -> Result<Named<ListenAddress>, &'static str> {
    parse(text, NEEDS_NAME, ListenAddress::parse)
}

pub(super) fn files(text: &str) -> Result<Named<Vec<PathBuf>>, &'static str> {
    parse(text, true, |it| Ok(it.split(',').map(Into::into).collect()))
}

/// Returns the target of each `--to` by its name.
pub(super) fn targets(flags: Vec<Named<String>>) -> Result<BTreeMap<ServiceName, Target>, Error> {
    let mut targets = BTreeMap::new();
    for Named { name, value } in flags {
        let target = Target(Name::new(&value));
        if targets.insert(name.clone(), target).is_some() {
            let text = format!("there is more than one --to {name}");
            return Err(Error::new(Code::Usage, text));
        }
    }
    Ok(targets)
}

/// A TCP server to which this side connects. It proves nothing, so its name has no last addresses.
#[derive(Clone)]
pub(super) struct Target(Name);

impl Target {
    pub(super) async fn connect(&self) -> Result<TcpStream, Error> {
        let failed = |error| {
            let text = format!("cannot connect to {}: {error}", self.0.as_str());
            Error::new(Code::Connect, text)
        };
        let connect = async {
            let addresses = dial::resolve(&self.0).await?;
            race(&addresses, loopback::connect).await.map_err(failed)
        };
        // Box the future, so that its memory is freed once the connection is open.
        let connected = Box::pin(timeout(CONNECT_TIMEOUT, connect)).await;
        let stream = connected.map_err(|elapsed| failed(io::Error::from(elapsed)))??;
        stream.set_zero_linger().map_err(failed)?;
        Ok(stream)
    }
}

/// The TCP listeners of all `--listen` flags.
pub(super) struct Listeners(Vec<(Named<TcpListener>, SocketAddr)>);

impl Listeners {
    pub(super) fn bind(flags: &[Named<ListenAddress>]) -> Result<Self, Error> {
        let mut listeners = Vec::new();
        for flag in flags {
            for (value, address) in flag.value.bind_tcp()? {
                loopback::limit((&value).into(), address).map_err(Error::listen(address))?;
                let name = flag.name.clone();
                listeners.push((Named { name, value }, address));
            }
        }
        Ok(Listeners(listeners))
    }

    pub(super) fn announce(&self) {
        for (listener, address) in &self.0 {
            let prefix = listener.name.prefix();
            announce(format_args!("{prefix}listening on {address}"));
            if !address.ip().to_canonical().is_loopback() {
                log(format_args!(
                    "warning: anyone who can reach {address} can use the tunnel"
                ));
            }
        }
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|it| it.1).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns a connection that is reset if it is dropped. Without listeners, never returns.
    pub(super) async fn accept(&mut self) -> io::Result<(Named<TcpStream>, SocketAddr)> {
        fn poll(
            listener: &Named<TcpListener>,
            cx: &mut Context<'_>,
        ) -> Poll<io::Result<(Named<TcpStream>, SocketAddr)>> {
            let (value, peer) = std::task::ready!(listener.value.poll_accept(cx))?;
            // This fails on some systems if the connection is reset already.
            let _ = value.set_zero_linger();
            let name = listener.name.clone();
            Poll::Ready(Ok((Named { name, value }, peer)))
        }
        accept_any(&mut self.0, poll).await
    }
}
