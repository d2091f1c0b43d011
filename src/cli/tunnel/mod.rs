//! Carries each TCP connection over an aqueduct connection of its own.
//!
//! The client opens every connection, and `request` says what it is for. In the reverse direction,
//! the server's `ports` announce each TCP connection to the client's `reverse` on a control
//! connection. A server explains a refusal by its reset code.

mod backlog;
mod client;
mod connects;
mod dialer;
mod loopback;
mod named;
mod pipe;
mod ports;
mod protocol;
mod proxy_protocol;
mod request;
mod retry;
mod reverse;
mod runs;
mod server;
mod service;
pub(crate) mod single;
pub(crate) mod stdio;
mod waiting;

use std::path::PathBuf;

use self::named::Named;
use self::protocol::ServiceName;
use crate::address::{ListenAddress, host_and_port};
use crate::error::{Code, Error};
use crate::keys::{ClientKeys, ServerKeys};
use crate::metrics::Metrics;
use crate::pool::Pool;
use crate::tcp::{ClientTcp, ServerTcp};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Accept tunnel clients, and connect them to TCP servers or let them serve TCP ports
    ///
    /// When a server ends, its open connections are reset. On Linux, a new server can take over the
    /// port while the old one drains. The TCP connections have keep-alive with the system's times,
    /// so a vanished host frees its place.
    ///
    /// A blocked stderr stalls no connection. Up to 8,192 lines wait for it, and a warning counts
    /// those that were dropped. The exit waits 2 s for them, or 30 s after an error.
    #[command(after_help = "Examples:
  aqueduct tunnel serve 0.0.0.0:4000 --to 127.0.0.1:22 --key server.key \\
      --allow client.key.pub
  aqueduct tunnel serve 0.0.0.0:4000 --to ssh=127.0.0.1:22 \\
      --to db=127.0.0.1:5432 --key server.key --allow client.key.pub
  aqueduct tunnel serve 0.0.0.0:4000 --listen web=0.0.0.0:8080 \\
      --owner web=client.key.pub --key server.key --allow client.key.pub")]
    Serve(ServeOptions),
    /// Carry TCP connections to a tunnel server, or from one of its ports
    ///
    /// A listening client checks its keys and names at startup. It warns of a failure, and keeps
    /// running. A connect that times out while others succeed is tried up to 6 times.
    ///
    /// A client that starts makes the server reset the connections of its dead predecessors. For
    /// that, it locks an empty file in aqueduct-tunnel, below $STATE_DIRECTORY, $XDG_STATE_HOME,
    /// %LOCALAPPDATA% or ~/.local/state. A predecessor had the same directory, host name,
    /// UDP_ADDR and path of --key. This does not apply to --stdio.
    ///
    /// When a connection takes over 2 s to open, the client opens at most 64 at once, plus as many
    /// as it has opened in the last 2 s. Further ones wait, and the newest go first, so that an
    /// overloaded link keeps serving. A server treats the connections to its --listen ports in the
    /// same way.
    ///
    /// On Linux, the tunnel keeps the TCP buffers of a loopback connection small. At 1 Mbit/s they
    /// hold under 5 s of data, or more if the program uses BBR on a busy host.
    #[command(after_help = "Examples:
  aqueduct tunnel connect example.org:4000 --listen 127.0.0.1:2222 \\
      --key client.key --peer server.key.pub
  aqueduct tunnel connect example.org:4000 --listen ssh=127.0.0.1:2222 \\
      --listen db=127.0.0.1:5432 --key client.key --peer server.key.pub
  aqueduct tunnel connect example.org:4000 --to web=127.0.0.1:80 \\
      --key client.key --peer server.key.pub
  ssh -o ProxyCommand=\"aqueduct tunnel connect %h:4000 --stdio \\
      --key client.key --peer server.key.pub\" example.org")]
    Connect(ConnectOptions),
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("services").required(true).multiple(true))]
pub(crate) struct ServeOptions {
    /// The UDP address to listen on
    #[arg(value_name = "UDP_ADDR", value_parser = ListenAddress::parse)]
    address: ListenAddress,
    /// The HOST:PORT of a TCP server, for a client's --listen of the same name; repeatable
    #[arg(long, value_name = "[NAME=]TCP_ADDR", value_parser = named::target::<false>, group = "services")]
    to: Vec<Named<String>>,
    /// A TCP address to listen on, for a client's --to of the same name; repeatable
    ///
    /// A name has up to 64 letters, digits, dots, hyphens and underscores. The server resets a
    /// port's connections while no client serves it. The newest client takes a port over, and the
    /// other retries after at least 30 s. Each connection takes one more round trip to open than a
    /// forward one.
    ///
    /// Anyone can connect to these ports, so their connections must leave room for the tunnel's
    /// clients. The server sets aside one connection for the client that serves each port. The
    /// ports may take half of the rest, and never the last sixteenth of --max-connections. Beyond
    /// that, a new connection replaces another to these ports whose tunnel client has gone silent,
    /// or is refused. It never evicts a forward connection.
    #[arg(long, value_name = "NAME=TCP_ADDR", value_parser = named::listener::<true>, group = "services")]
    listen: Vec<Named<ListenAddress>>,
    /// The public keys that may serve a --listen, as NAME=FILE,... They must be in --allow too
    ///
    /// Removing a key from --allow frees its port, and resets its connections.
    #[arg(long, value_name = "NAME=FILE", value_parser = named::files, requires = "key")]
    owner: Vec<Named<Vec<PathBuf>>>,
    /// Tell each --to, or those with these names, who is calling
    ///
    /// Each connection starts with a PROXY protocol v2 header, which the target must expect. It has
    /// the address from which the client opened the connection. With keys, its TLV 0xE0 has the
    /// SHA-256 of the client's public key in DER, as 64 hexadecimal digits.
    #[arg(long, value_name = "NAMES", require_equals = true, num_args = 0..)]
    #[arg(value_delimiter = ',', value_parser = named::name, requires = "to")]
    proxy_protocol: Option<Vec<ServiceName>>,
    #[command(flatten)]
    options: service::Options,
    #[command(flatten)]
    metrics: Metrics,
    #[command(flatten)]
    tcp: ServerTcp,
    #[command(flatten)]
    pool: Pool,
    #[command(flatten)]
    keys: ServerKeys,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("local").required(true).multiple(true))]
pub(crate) struct ConnectOptions {
    /// The HOST:PORT of the tunnel server
    #[arg(value_name = "UDP_ADDR", value_parser = host_and_port)]
    server: String,
    /// A TCP address to listen on, for the server's --to of the same name; repeatable
    #[arg(long, value_name = "[NAME=]TCP_ADDR", value_parser = named::listener::<false>, group = "local")]
    listen: Vec<Named<ListenAddress>>,
    /// The HOST:PORT of a TCP server, for the server's --listen of the same name; repeatable
    ///
    /// The client returns within about 20 s of a quick restart of the server. During a long
    /// failure, it backs off to one attempt in 5 minutes.
    #[arg(long, value_name = "NAME=TCP_ADDR", value_parser = named::target::<true>, group = "local")]
    to: Vec<Named<String>>,
    /// Carry standard input and output instead, as for ssh's ProxyCommand
    #[arg(long, value_name = "NAME", require_equals = true, value_parser = named::name)]
    #[arg(group = "local", conflicts_with_all = ["listen", "to"])]
    stdio: Option<Option<ServiceName>>,
    #[command(flatten)]
    options: service::Options,
    #[command(flatten)]
    metrics: Metrics,
    #[command(flatten)]
    tcp: ClientTcp,
    #[command(flatten)]
    keys: ClientKeys,
}

pub(crate) fn run(command: Command) -> Result<(), Error> {
    let metrics = match &command {
        Command::Serve(flags) => flags.metrics.start()?,
        Command::Connect(flags) => flags.metrics.start()?,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Error::new(Code::Other, error))?;
    runtime.block_on(async {
        match command {
            Command::Serve(flags) => server::run(flags, metrics).await,
            Command::Connect(flags) => client::run(flags, metrics).await,
        }
    })
}

#[cfg(fuzzing)]
pub(super) fn check_parsers(bytes: &[u8]) {
    let Some((header, rest)) = bytes.split_first_chunk() else {
        return;
    };
    let body = protocol::Request::body_len(*header).and_then(|len| rest.get(..len));
    let body = body.unwrap_or(rest);
    if let Some(request) = protocol::Request::decode(*header, body) {
        assert_eq!(&request.encode()[protocol::HEADER..], body);
        assert!(!request.name.prefix().contains(char::is_control));
    }
}
