//! Runs the scenarios on the bare UDP baseline.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use aqueduct_benchkit::bare_udp::{BareUdp, Socket, send_bulk, serve_bulk, serve_ping_pong};

use crate::pattern::Pattern;
use crate::scenarios::{Amount, Figures, Scenario, Workloads, bulk, ping_pong, wrong};
use crate::system::{self, now};

impl Workloads for BareUdp {
    fn serve(&self, scenario: Scenario, at: SocketAddr, _: &Amount) -> io::Result<()> {
        let socket = aqueduct_transports::settings::udp_socket(at)?;
        let address = socket.local_addr()?;
        let socket = Socket::new(socket, self.spin)?;
        system::announce(address)?;
        match scenario {
            Scenario::Bulk | Scenario::Veth => serve_bulk(*self, &socket),
            _ => serve_ping_pong(&socket),
        }
    }

    fn measure(
        &self,
        scenario: Scenario,
        server: SocketAddr,
        amount: &Amount,
    ) -> io::Result<Figures> {
        let socket = aqueduct_transports::settings::udp_socket((Ipv4Addr::UNSPECIFIED, 0).into())?;
        let socket = Socket::new(socket, self.spin)?.connect(server)?;
        match scenario {
            Scenario::Bulk | Scenario::Veth => transfer(*self, socket, amount.time()),
            _ => round_trips(&socket, amount.time()),
        }
    }
}

fn transfer(mode: BareUdp, socket: Socket, time: Duration) -> io::Result<Figures> {
    let (end, connection) = (now() + time, std::process::id().into());
    let (result, sent) = send_bulk(mode, socket, connection, usize::MAX, |_| now() < end)?;
    if sent.saturating_sub(result.arrived) > sent / 100 {
        return Err(wrong("more than 1% of the datagrams were lost"));
    }
    Ok(bulk::rates(
        result.arrived,
        result.elapsed,
        result.processor,
    ))
}

fn round_trips(socket: &Socket, time: Duration) -> io::Result<Figures> {
    let pattern = Pattern::new();
    let mut answer = [0; ping_pong::MESSAGE];
    let mut sampler = ping_pong::RttSampler::new(time);
    for number in 0.. {
        if !sampler.is_running() {
            break;
        }
        let message = pattern.slice(number, 0, ping_pong::MESSAGE);
        let begin = now();
        socket.exchange(message, &mut answer)?;
        sampler.count(begin);
        if answer != *message {
            return Err(wrong("the response differs from the request"));
        }
    }
    Ok(sampler.end())
}
