//! Carries each TCP connection over an aqueduct connection of its own.
//!
//! The stream has no header or framing. A server explains a refusal by its reset code.

mod client;
mod dialer;
mod loopback;
mod pipe;
mod server;
mod service;

use crate::address::{ListenAddress, host_and_port};
use crate::error::{Code, Error};
use crate::keys::{ClientKeys, ServerKeys};
use crate::tcp::{ClientTcp, ServerTcp};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Accept tunnel connections, and connect each to one TCP address
    #[command(after_help = "Example:
  aqueduct tunnel serve 0.0.0.0:4000 --to 127.0.0.1:22 --key server.key --allow client.key.pub")]
    Serve {
        /// The UDP address to listen on
        #[arg(value_name = "UDP_ADDR", value_parser = ListenAddress::parse)]
        address: ListenAddress,
        /// The HOST:PORT of the TCP server
        #[arg(long, value_name = "TCP_ADDR", value_parser = host_and_port)]
        to: String,
        #[command(flatten)]
        options: service::Options,
        #[command(flatten)]
        tcp: ServerTcp,
        #[command(flatten)]
        keys: ServerKeys,
    },
    /// Accept TCP connections, and carry each to a tunnel server
    #[command(after_help = "Examples:
  aqueduct tunnel connect example.org:4000 --listen 127.0.0.1:2222 --key client.key --peer server.key.pub
  ssh -o ProxyCommand='aqueduct tunnel connect %h:4000 --stdio --key client.key --peer server.key.pub' example.org")]
    #[command(group = clap::ArgGroup::new("local").required(true))]
    Connect {
        /// The HOST:PORT of the tunnel server
        #[arg(value_name = "UDP_ADDR", value_parser = host_and_port)]
        server: String,
        /// The TCP address to listen on
        #[arg(long, value_name = "TCP_ADDR", value_parser = ListenAddress::parse, group = "local")]
        listen: Option<ListenAddress>,
        /// Carry standard input and output instead, as for ssh's ProxyCommand
        #[arg(long, group = "local")]
        stdio: bool,
        #[command(flatten)]
        options: service::Options,
        #[command(flatten)]
        tcp: ClientTcp,
        #[command(flatten)]
        keys: ClientKeys,
    },
}

pub(crate) fn run(command: Command) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Error::new(Code::Other, error))?;
    let result = runtime.block_on(async {
        match command {
            Command::Serve {
                address,
                to,
                options,
                tcp,
                keys,
            } => server::run(&address, to, &keys, options, tcp).await,
            Command::Connect {
                server,
                listen,
                options,
                tcp,
                keys,
                ..
            } => {
                let dialer = dialer::Dialer::new(server, tcp.apply(keys.config()?), options);
                match listen {
                    Some(address) => client::listen(&address, dialer, options).await,
                    None => client::stdio(dialer).await,
                }
            }
        }
    });
    // Do not wait for blocking tasks, because a read of standard input cannot be cancelled.
    runtime.shutdown_background();
    result
}
