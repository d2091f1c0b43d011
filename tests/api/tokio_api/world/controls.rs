//! Each control of a host changes a tokio program's run, at either end and on any port.

use std::io::{self, ErrorKind};
use std::time::Duration;

use aqueduct::protocol::endpoint::Listening;
use aqueduct::sim::tokio::{Stream, with_sim};
use aqueduct::sim::{Fate, HostId, Link, Rejecter, Sim, TcpFault, seed};
use aqueduct::{Config, TcpMode};
use aqueduct_secure::{PrivateKey, Security};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::{DELAY, SECOND, echo, echo_with, ping, two_hosts};

/// Acts on the first host. The second is its peer.
type Action = fn(&mut Sim, HostId, HostId);

#[derive(Clone, Copy)]
struct Control {
    name: &'static str,
    act: Action,
    /// What must happen besides, so that the control matters.
    beside: Action,
    /// Whether it applies to the client, and to the server.
    ends: [bool; 2],
    /// Whether it also counts if it comes before the program.
    is_lasting: bool,
    configs: fn() -> [Config; 2],
}

const NOTHING: Action = |_, _, _| ();

fn control(name: &'static str, act: Action) -> Control {
    Control {
        name,
        act,
        beside: NOTHING,
        ends: [true; 2],
        is_lasting: false,
        configs: Default::default,
    }
}

fn setting(name: &'static str, act: Action) -> Control {
    Control {
        is_lasting: true,
        ..control(name, act)
    }
}

fn secure() -> [Config; 2] {
    let [one, other] = [(); 2].map(|()| PrivateKey::generate().unwrap());
    [(&one, &other), (&other, &one)]
        .map(|(own, peer)| Config::new().with_security(Security::new(own, [peer.public_key()])))
}

fn elsewhere() -> std::net::SocketAddr {
    ([10, 9, 9, 9], 4_000).into()
}

fn outage(sim: &mut Sim, host: HostId, peer: HostId) {
    sim.partition(host, peer);
    sim.after(9 * SECOND, move |sim| sim.heal(host, peer));
}

#[rustfmt::skip]
fn controls() -> Vec<Control> {
    let (client, server) = ([true, false], [false, true]);
    vec![
        control("partition", outage),
        control("partition_one_way", |sim, host, peer| sim.partition_one_way(host, peer)),
        control("hold", |sim, host, peer| sim.hold(host, peer, SECOND)),
        control("kill", |sim, _, peer| sim.kill(peer)).only(client),
        control("restart", |sim, host, _| sim.restart(host)).only(server),
        control("pause", |sim, host, _| sim.pause(host, SECOND)),
        control("refuse_sends", |sim, host, _| sim.refuse_sends(host, SECOND)),
        control("reject", |sim, host, _| sim.reject(host, Rejecter::Router, SECOND)),
        control("rebind", |sim, host, _| sim.rebind(host)).only(client),
        control("rebind_to", |sim, host, _| sim.rebind_to(host, elsewhere())),
        control("change_route", |sim, host, _| sim.change_route(host, elsewhere())),
        control("replace_address", |sim, host, _| sim.replace_address(host, elsewhere())),
        control("set_listening", |sim, host, _| sim.set_listening(host, Listening::No)).only(server),
        setting("change_link", |sim, host, peer| sim.change_link(host, peer, |it| it.delay(SECOND))),
        setting("filter", |sim, host, peer| sim.filter(host, peer, |_| Fate::Delay(DELAY))),
        setting("set_interface_mtu", |sim, host, _| sim.set_interface_mtu(host, 1_250)),
        setting("set_clock_step", |sim, host, _| sim.set_clock_step(host, 16 * DELAY)),
        setting("set_timer_lateness", |sim, host, _| sim.set_timer_lateness(host, DELAY)),
        setting("set_packet_cost", |sim, host, _| sim.set_packet_cost(host, DELAY / 4)),
        Control {
            configs: secure,
            ..setting("set_handshake_cost", |sim, host, _| sim.set_handshake_cost(host, SECOND)).only(server)
        },
        Control {
            beside: |sim, host, _| sim.after(DELAY / 2, move |sim| sim.pause(host, SECOND)),
            ..setting("set_socket_buffer", |sim, host, _| sim.set_socket_buffer(host, 0))
        },
        Control {
            beside: |sim, host, _| sim.kill(host),
            ..setting("limit_icmp", |sim, host, _| sim.limit_icmp(host, 60 * SECOND)).only(server)
        },
        Control {
            configs: || [(); 2].map(|()| Config::new().with_tcp(TcpMode::Only)),
            ..control("set_tcp_fault", |sim, host, _| sim.set_tcp_fault(host, TcpFault::Stall)).only(client)
        },
    ]
}

impl Control {
    fn only(self, ends: [bool; 2]) -> Self {
        Control { ends, ..self }
    }
}

/// How long an echo, a new connection and a transfer on that have taken, or why they have failed.
type Seen = [Result<Duration, ErrorKind>; 3];

async fn timed(work: impl Future<Output = io::Result<()>>) -> Result<Duration, ErrorKind> {
    let begun = Instant::now();
    let ended = timeout(30 * SECOND, work)
        .await
        .map_err(|_| ErrorKind::TimedOut)?;
    ended.map(|()| begun.elapsed()).map_err(|it| it.kind())
}

/// Applies `first` before the programs start, and `then` once they have a connection.
fn run(control: Control, (end, port): (usize, u16), first: Action, then: Action) -> Seen {
    let (mut world, client, server) = two_hosts(seed(1), Link::new().rate_bits(10_000_000));
    let (host, peer) = [(client, server), (server, client)][end];
    let [dialing, listening] = (control.configs)();
    first(&mut world, host, peer);
    world.start(server, move || echo_with(port, listening.clone()));
    world.start(server, echo);
    world.block_on(client, async move {
        let connect = || Stream::connect_with(("server", port), &dialing);
        let (mut old, mut new) = (connect().await.unwrap(), Err(ErrorKind::NotConnected));
        ping(&mut old).await.unwrap();
        sleep(SECOND).await;
        with_sim(|sim| {
            (control.beside)(sim, host, peer);
            then(sim, host, peer);
        });
        let echoed = timed(async { ping(&mut old).await.map(drop) }).await;
        let connected = timed(async { connect().await.map(|it| new = Ok(it)) }).await;
        let transfer = async {
            let (mut stream, mut bytes) = (new?, [7; 100_000]);
            stream.write_all(&bytes).await?;
            stream.read_exact(&mut bytes).await.map(drop)
        };
        [echoed, connected, timed(transfer).await]
    })
}

#[test]
fn each_control_changes_a_run_at_either_end_and_on_any_port() {
    let mut missed = Vec::new();
    for control in controls() {
        let ends = (0..2).filter(|it| control.ends[*it]);
        for place in ends.flat_map(|end| [(end, 4_000), (end, 7_000)]) {
            let usual = run(control, place, NOTHING, NOTHING);
            let later = run(control, place, NOTHING, control.act);
            let earlier = control
                .is_lasting
                .then(|| run(control, place, control.act, NOTHING));
            if later == usual || earlier == Some(usual) {
                missed.push((control.name, place, usual));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

/// This control applies only to later connections, so it must come before the program.
#[test]
fn disabled_failover_changes_how_a_client_gets_through_an_outage() {
    let control = Control {
        beside: outage,
        ..control("disable_failover", |sim, host, _| {
            sim.disable_failover(host)
        })
    };
    for place in [(0, 4_000), (0, 7_000)] {
        let [usual, disabled] =
            [NOTHING, control.act].map(|it| run(control, place, it, NOTHING)[0]);
        assert_ne!(usual.unwrap(), disabled.unwrap(), "{place:?}");
    }
}

#[test]
fn a_moved_server_and_a_balancer_are_reached_on_any_port() {
    for port in [4_000, 7_000] {
        let (mut world, client, first) = two_hosts(seed(1), Link::new());
        let second = world.add_host("second");
        world.link(client, second, Link::new().delay(2 * DELAY));
        for server in [first, second] {
            world.start(server, move || echo_with(port, Config::new()));
        }
        world.run_for(SECOND);
        world.rebind_to(first, elsewhere());
        let balancer = world.add_balancer(&[first, second]).ip().to_string();
        let times = ["server", &balancer, &balancer].map(|name| {
            let address = format!("{name}:{port}");
            world
                .block_on(client, async {
                    ping(&mut Stream::connect(address).await?).await
                })
                .unwrap()
        });
        assert_eq!(times, [2 * DELAY, 2 * DELAY, 4 * DELAY]);
        assert_eq!(world.accepted(first).len(), 2);
    }
}

#[test]
fn a_host_with_any_sockets_can_be_rebound_and_sent_noise() {
    let (mut world, client, server) = two_hosts(seed(1), Link::new());
    for host in [client, server] {
        world.start(host, echo);
        world.start(host, || echo_with(8, Config::new()));
    }
    for address in ["server:7", "server:8"] {
        world.run_for(SECOND);
        for host in [client, server] {
            world.rebind(host);
            world.inject(elsewhere(), host, b"noise");
        }
        let pinged = world.block_on(client, async move {
            ping(&mut Stream::connect(address).await?).await
        });
        assert_eq!(pinged.unwrap(), 2 * DELAY);
    }
}
