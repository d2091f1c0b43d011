//! The cases of cancellation, readiness and datagrams that need real UDP sockets.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::wait::bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::tokio_api::{in_each_flavor, pair, within_polls};

#[test]
fn cancelled_connect_leaves_no_open_connection() {
    in_each_flavor(|| async {
        // This socket never responds.
        let hole = UdpSocket::bind("127.0.0.1:0").unwrap();
        let addr = hole.local_addr().unwrap();
        for polls in 1..4 {
            assert!(
                within_polls(1, Stream::connect(addr)).await.is_none(),
                "{polls}"
            );
        }
        // With a real listener, each attempt is either cancelled or yields a working stream.
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        for polls in 1..4 {
            let Some(client) = within_polls(polls, Stream::connect(addr)).await else {
                continue;
            };
            let mut client = client.unwrap();
            client.write_all(b"here").await.unwrap();
            client.shutdown().await.unwrap();
            loop {
                // Cancelled attempts may also be accepted. Skip them: they end with a reset or
                // without data.
                let (mut server, _) = listener.accept().await.unwrap();
                let mut got = Vec::new();
                match server.read_to_end(&mut got).await {
                    Ok(0) | Err(_) => {}
                    Ok(_) => {
                        assert_eq!(got, b"here");
                        break;
                    }
                }
            }
        }
    });
}

/// `connect` must try the second address while the first is still not responding. Waiting for the
/// first attempt to time out would take longer than the test's watchdog allows.
#[test]
fn connect_tries_next_address_while_first_is_unresponsive() {
    in_each_flavor(async || {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let silent_addr = silent.local_addr().unwrap();
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let listening_addr = listener.local_addr().unwrap();
        let long_timeout = Config::default().with_connect_timeout(Duration::from_secs(600));
        let both = [silent_addr, listening_addr];
        let stream = Stream::connect_with(&both[..], &long_timeout)
            .await
            .unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listening_addr);
        let short_timeout = Config::default().with_connect_timeout(Duration::from_millis(300));
        let neither = [silent_addr, silent_addr];
        let error = Stream::connect_with(&neither[..], &short_timeout)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        // Cancel while two attempts are running. The second poll happens after 250 ms, when the
        // second attempt starts.
        let also_silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let both = [silent_addr, also_silent.local_addr().unwrap()];
        let cancelled = within_polls(2, Stream::connect_with(&both[..], &long_timeout)).await;
        assert!(cancelled.is_none());
        let mut datagram = [0; 2_000];
        assert!(also_silent.recv(&mut datagram).unwrap() > 0);
    });
}

#[test]
fn try_read_works_while_runtime_is_idle() {
    // The current-thread runtime is not running, so `try_read` must receive from the socket itself.
    aqueduct_testkit::wait::with_watchdog(|| {
        let runtime = crate::tokio_api::FLAVORS[0].build();
        let (client, server) = runtime.block_on(pair());
        client.try_write(b"in passing").unwrap();
        let mut buf = [0; 16];
        aqueduct_testkit::wait::eventually("ten bytes", || {
            server.try_read(&mut buf).is_ok_and(|len| len == 10)
        });
        assert_eq!(&buf[..10], b"in passing");
        drop((client, server, runtime));
    });
}

/// The async stream delegates to the blocking one, so this covers both.
#[test]
fn datagrams_beyond_their_maximum_age_are_dropped_and_counted() {
    in_each_flavor(async || {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let slow = Impairments {
            delay: Duration::from_millis(100),
            ..Impairments::default()
        };
        let relay = Relay::start(listener.local_addr().unwrap(), slow);
        let mut client = Stream::connect(relay.local_addr()).await.unwrap();
        let zero = client.set_datagram_max_age(Some(Duration::ZERO));
        assert_eq!(zero.unwrap_err().kind(), ErrorKind::InvalidInput);
        let age = Some(Duration::from_millis(1));
        client.set_datagram_max_age(age).unwrap();
        assert_eq!(client.datagram_max_age().unwrap(), age);
        (0..100).for_each(|it| client.send_datagram(&bytes(it, 1_000)).unwrap());
        client.shutdown().await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        let info = client.info();
        assert!(info.datagrams_expired > 0, "{info:?}");
        assert_eq!(info.datagrams_sent + info.datagrams_expired, 100);
    });
}
