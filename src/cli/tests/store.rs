//! A store of one node, which can also be the control plane of a chain.

use std::net::{SocketAddr, UdpSocket};

use crate::process::{Output, Process, Sandbox};

pub(crate) struct Store<'a> {
    sandbox: &'a Sandbox,
    pub(crate) address: String,
    _node: Process,
}

impl<'a> Store<'a> {
    pub(crate) fn start(sandbox: &'a Sandbox, first_port: u16) -> Self {
        let address = free_addresses(first_port).next().unwrap().to_string();
        let node = sandbox.start(&format!(
            "kv node --id 1 --listen {address} --join 1={address} --data n1 --insecure"
        ));
        Store {
            sandbox,
            address,
            _node: node,
        }
    }

    /// Starts a replica, and waits until it has created the chain.
    pub(crate) fn replica(&self, lease_ms: u64) -> Process {
        let mut replica = self.sandbox.start(&format!(
            "chain node --id 1 --listen 127.0.0.1:0 --data r1 --control {} --lease-ms {lease_ms} \
             --insecure",
            self.address
        ));
        replica.wait_for_output("head and tail");
        replica
    }

    pub(crate) fn kv(&self, arguments: &[&str]) -> Output {
        self.run("kv", arguments, "--nodes")
    }

    pub(crate) fn chain(&self, arguments: &[&str]) -> Output {
        self.run("chain", arguments, "--control")
    }

    fn run(&self, program: &str, arguments: &[&str], flag: &str) -> Output {
        let mut command = std::process::Command::new(crate::process::PROGRAM);
        command.arg(program).args(arguments);
        let flags = format!("{flag} {} --timeout 50 --insecure", self.address);
        self.sandbox.start_as(command, &flags).finish()
    }
}

/// Returns free addresses with ports below the ephemeral range, so that no other socket takes a
/// port before its node binds it.
pub(crate) fn free_addresses(first_port: u16) -> impl Iterator<Item = SocketAddr> {
    let first_port = first_port + u16::try_from(std::process::id() % 200).unwrap() * 4;
    let addresses = (first_port..).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    addresses.filter(|it| UdpSocket::bind(it).is_ok())
}
