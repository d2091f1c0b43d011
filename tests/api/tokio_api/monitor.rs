//! Totals and lists of connections.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::thread;

use aqueduct::monitor::{CloseKind, Direction, Monitor};
use aqueduct::{Config, Endpoint, Listener, Stream};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::{eventually, with_watchdog};

fn exchange(mut from: &Stream, mut to: &Stream) {
    from.write_all(b"ten bytes.").unwrap();
    to.read_exact(&mut [0; 10]).unwrap();
}

#[test]
fn totals_outlive_their_connections_and_never_decrease() {
    with_watchdog(|| {
        let is_linux = cfg!(target_os = "linux") && std::env::var_os("AQUEDUCT_EMULATE").is_none();
        let shards = if is_linux { 3 } else { 1 };
        let endpoint = Endpoint::builder().shards(shards).bind("127.0.0.1:0");
        let listener = endpoint.unwrap().listen().unwrap();
        let (monitor, to) = (listener.monitor(), listener.local_addr().unwrap());
        let clients = Vec::from_iter((0..100).map(|_| Stream::connect(to).unwrap()));
        eventually("all wait", || monitor.totals().accept_queue == 100);
        assert_eq!(
            BTreeSet::from_iter(monitor.connections().iter().map(|it| it.peer)),
            BTreeSet::from_iter(clients.iter().map(|it| it.local_addr().unwrap()))
        );
        for mut client in &clients {
            client.write_all(b"ten bytes.").unwrap();
        }
        let servers = Vec::from_iter(listener.incoming().take(100).map(Result::unwrap));
        for mut server in &servers {
            server.read_exact(&mut [0; 10]).unwrap();
        }
        clients[..30].iter().for_each(|it| it.abort(0));
        thread::spawn(|| drop((clients, servers, listener)));
        eventually("all close", || {
            let totals = monitor.totals();
            assert_eq!((totals.accepted, totals.bytes_received), (100, 1_000));
            totals.open() == 0
        });
        let closed = [CloseKind::Normal, CloseKind::Reset].map(|it| monitor.totals().closed(it));
        assert_eq!(closed, [70, 30]);
        assert!(Monitor::process().totals().closed(CloseKind::Aborted) >= 30);
    });
}

#[test]
fn a_listener_counts_only_the_incoming_connections_of_its_endpoint() {
    with_watchdog(|| {
        let [here, there] = [(); 2].map(|()| Endpoint::bind("127.0.0.1:0").unwrap());
        let listeners = [&here, &there].map(|it| it.listen().unwrap());
        let _stream = here.connect(there.local_addr().unwrap()).unwrap();
        assert_eq!(listeners[0].monitor().totals().open(), 0);
        assert_eq!(here.monitor().totals().over_udp, 1);
        assert_eq!(
            here.monitor().connections()[0].direction,
            Direction::Outgoing
        );
    });
}

#[test]
fn refused_keys_and_failovers_are_counted() {
    with_watchdog(|| {
        let keys = [(); 2].map(|()| PrivateKey::generate().unwrap());
        let config = |peer: &PrivateKey| {
            Config::new().with_security(Security::new(&keys[0], [peer.public_key()]))
        };
        // The relay below stands for a NAT on another host, so use the timeout for other hosts.
        let remote = config(&keys[0]).with_unreachable_timeout(Config::new().unreachable_timeout());
        let listener = Listener::bind_with("127.0.0.1:0", &remote).unwrap();
        let (monitor, to) = (listener.monitor(), listener.local_addr().unwrap());
        Stream::connect_with(to, &config(&keys[1])).unwrap_err();
        eventually("a refusal", || {
            monitor.totals().closed(CloseKind::Security) == 1
        });

        let relay = Relay::start(to, Impairments::default());
        let client = Stream::connect_with(relay.local_addr(), &config(&keys[0])).unwrap();
        let server = listener.accept().unwrap().0;
        exchange(&server, &client);
        relay.rebind();
        eventually("a failover", || {
            exchange(&client, &server);
            monitor.totals().failovers > 0
        });
        assert_eq!(monitor.totals().accepted, 1);
    });
}

#[test]
fn both_ends_count_the_same_udp_traffic() {
    with_watchdog(|| {
        let [here, there] = [(); 2].map(|()| Endpoint::bind("127.0.0.1:0").unwrap());
        let listener = there.listen().unwrap();
        let client = here.connect(there.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        exchange(&client, &server);
        exchange(&server, &client);
        assert!(client.info().udp.bytes_sent > 256 + 10);
        drop((client, server));
        // The SYN, the SYNACK and the ACKs of TIME_WAIT belong to no connection.
        eventually("the totals agree", || {
            let [client, server] = [here.monitor(), listener.monitor()].map(|it| it.totals());
            let (a, b) = (client.udp, server.udp);
            client.open() + server.open() == 0
                && (a.bytes_sent, a.packets_sent) == (b.bytes_received, b.packets_received)
                && (b.bytes_sent, b.packets_sent) == (a.bytes_received, a.packets_received)
                && a.packets_received > 2
        });
    });
}
