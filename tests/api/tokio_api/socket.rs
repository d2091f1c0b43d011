//! Checks that the options of a `Socket` apply to its streams. tokio's own tests cover the getters.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::tokio::{Listener, Socket, Stream, tcp};
use aqueduct::{Config, Keepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::tokio_api::in_each_flavor;

const BRIEFLY: Duration = Duration::from_millis(100);

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

fn bound(addr: SocketAddr) -> Socket {
    let socket = Socket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(addr).unwrap();
    socket
}

#[test]
fn streams_inherit_the_socket_options() {
    in_each_flavor(|| async {
        let [server, client] = [(); 2].map(|()| {
            let socket = bound(any_port());
            socket.set_nodelay(true).unwrap();
            socket.set_zero_linger().unwrap();
            socket.set_send_buffer_size(4_096).unwrap();
            socket.set_recv_buffer_size(4_096).unwrap();
            socket
        });
        let local = client.local_addr().unwrap();
        let listener = server.listen(8).unwrap();
        let client = client.connect(listener.local_addr().unwrap()).await;
        let (server, peer) = listener.accept().await.unwrap();
        assert_eq!(peer, local);
        let mut streams = [client.unwrap(), server];
        for stream in &mut streams {
            assert!(stream.nodelay().unwrap());
            assert_eq!(stream.linger().unwrap(), Some(Duration::ZERO));
            let written = timeout(BRIEFLY, stream.write_all(&[0; 20_000])).await;
            assert!(written.is_err(), "both buffers hold 16,384 bytes at most");
        }
    });
}

#[test]
fn keepalive_detects_a_silent_peer() {
    in_each_flavor(|| async {
        let times = Keepalive {
            idle: Duration::from_millis(10),
            interval: Duration::from_millis(10),
            count: 2,
        };
        // The relay's socket stays open, so no ICMP error ends the connection.
        let listener = Listener::bind(any_port()).await.unwrap();
        let relay = tokio::net::UdpSocket::bind(any_port()).await.unwrap();
        let socket = bound(any_port());
        socket
            .set_config(&Config::new().with_keepalive(Some(times)))
            .unwrap();
        socket.set_keepalive(true).unwrap();
        let (client, server) = (socket.local_addr().unwrap(), listener.local_addr().unwrap());
        let forward = async {
            let mut packet = [0; 2_048];
            loop {
                let (len, from) = relay.recv_from(&mut packet).await.unwrap();
                let to = if from == client { server } else { client };
                relay.send_to(&packet[..len], to).await.unwrap();
            }
        };
        let open = async {
            tokio::join!(
                socket.connect(relay.local_addr().unwrap()),
                listener.accept()
            )
        };
        let (stream, _accepted) = tokio::select! {
            () = forward => unreachable!(),
            both = open => both,
        };
        let error = stream.unwrap().read_u8().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    });
}

#[test]
fn the_backlog_limits_pending_connections() {
    in_each_flavor(|| async {
        let listener = bound(any_port()).listen(1).unwrap();
        let addr = listener.local_addr().unwrap();
        let mut clients = Vec::new();
        while let Ok(client) = timeout(BRIEFLY * 2, Stream::connect(addr)).await {
            clients.push(client.unwrap());
            assert!(clients.len() < 8);
        }
        assert!(clients.len() >= 2, "a backlog of n holds n + 1");
    });
}

#[test]
fn a_dropped_listeners_address_can_be_bound() {
    in_each_flavor(|| async {
        let listener = bound(any_port()).listen(8).unwrap();
        let addr = listener.local_addr().unwrap();
        let taken = Socket::new_v4().unwrap();
        taken.set_reuseaddr(true).unwrap();
        assert_eq!(taken.bind(addr).unwrap_err().kind(), ErrorKind::AddrInUse);
        let old_client = Stream::connect(addr).await.unwrap();
        let (old_server, _) = listener.accept().await.unwrap();
        drop(listener);

        let listener = bound(addr).listen(8).unwrap();
        let client = Stream::connect(addr).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        for (client, mut server) in [(old_client, old_server), (client, server)] {
            let (_, mut writer): (tcp::OwnedReadHalf, tcp::OwnedWriteHalf) = client.into_split();
            writer.write_u8(7).await.unwrap();
            let (mut reader, _): (tcp::ReadHalf<'_>, tcp::WriteHalf<'_>) = server.split();
            assert_eq!(reader.read_u8().await.unwrap(), 7);
        }
    });
}

#[test]
fn socket_misuse_fails_with_invalid_input() {
    in_each_flavor(|| async {
        let v6 = "[::1]:9".parse().unwrap();
        let new = || Socket::new_v4().unwrap();
        let errors = [
            bound(any_port()).bind(any_port()).unwrap_err(),
            new().bind(v6).unwrap_err(),
            new().connect(v6).await.unwrap_err(),
            new().connect(any_port()).await.unwrap_err(),
            new()
                .set_config(&Config::new().with_send_buffer(1))
                .unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
        }
        for extreme in [0, u32::MAX] {
            let socket = bound(any_port());
            socket.set_send_buffer_size(extreme).unwrap();
            socket.set_recv_buffer_size(extreme).unwrap();
            socket.listen(extreme).expect("all three are clamped");
        }
    });
}

#[test]
fn buffer_sizes_replace_the_maxima_of_an_earlier_config() {
    in_each_flavor(|| async {
        let config = Config::new()
            .with_send_buffer_max(2 << 20)
            .with_receive_window_max(2 << 20);
        let socket = bound(any_port());
        socket.set_config(&config).unwrap();
        socket.set_send_buffer_size(4 << 20).unwrap();
        socket.set_recv_buffer_size(4 << 20).unwrap();
        socket.listen(8).expect("each size is its own maximum");
    });
}

#[cfg(target_os = "linux")]
#[test]
fn consecutive_sockets_get_distinct_ports() {
    let (mut ports, count) = (std::collections::BTreeSet::new(), 600);
    for _ in 0..count {
        ports.insert(bound(any_port()).local_addr().unwrap().port());
    }
    assert_eq!(ports.len(), count);
}
