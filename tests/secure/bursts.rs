//! Thousands of simultaneous handshakes, over real sockets.
//!
//! Both ends must run all their handshakes within the connect timeout. That can take a whole core,
//! so no other test runs beside this one.

mod keys;

use std::sync::Arc;
use std::time::Duration;

use aqueduct::tokio::{Endpoint, Listener};
use aqueduct_testkit::cases;
use aqueduct_testkit::relay::{Impairments, Relay};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::keys::Keys;

#[tokio::test(flavor = "multi_thread")]
async fn every_connect_of_a_burst_succeeds() {
    // In the third case, a long RTT stands in for a busy CPU: clients keep arriving while earlier
    // handshakes are over a second old.
    for (count, millis) in cases([(1_188, 25), (3_500, 25), (1_188, 700)]) {
        burst(count, Duration::from_millis(millis)).await;
    }
}

/// Starts `count` connections within one RTT, and checks that each delivers its number.
async fn burst(count: u32, one_way: Duration) {
    let [client, server] = Keys::new().configs();
    let listener = Listener::bind_with("127.0.0.1:0", &server).await.unwrap();
    let impairments = Impairments {
        delay: one_way,
        ..Impairments::default()
    };
    let relay = Relay::start(listener.local_addr().unwrap(), impairments);
    let builder = Endpoint::builder().config(client);
    let endpoint = Arc::new(Endpoint::bind_with("127.0.0.1:0", builder).await.unwrap());
    let mut clients = JoinSet::new();
    for number in 0..count {
        let (endpoint, to) = (endpoint.clone(), relay.local_addr());
        clients.spawn(async move {
            sleep(one_way * 2 * number / count).await;
            let mut stream = endpoint.connect(to).await?;
            stream.set_zero_linger()?;
            stream.write_u32(number).await.map(|()| stream)
        });
    }
    let connect = async {
        let mut streams = Vec::new();
        while let Some(connected) = clients.join_next().await {
            streams.push(connected.unwrap().unwrap());
        }
        streams
    };
    let accept = async {
        let mut servers = JoinSet::new();
        for _ in 0..count {
            let mut stream = listener.accept().await.unwrap().0;
            servers.spawn(async move { stream.read_u32().await.unwrap() });
        }
        servers.join_all().await
    };
    let both = async { tokio::join!(connect, accept) };
    let (_streams, mut numbers) = timeout(Duration::from_secs(120), both).await.unwrap();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..count));
}
