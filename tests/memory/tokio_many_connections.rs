//! Runs 10,000 concurrent connections in one tokio runtime, without any additional thread.
//!
//! This is a separate binary because it measures the memory, descriptors and threads of the whole
//! process.

use std::sync::Arc;

use aqueduct::tokio::{Endpoint, Listener, Stream};
use aqueduct_testkit::memory::{growth_kib, resource_usage};
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::{assert_bytes, bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Builder;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The number of concurrent handshakes. It is smaller than the listener's backlog.
const HANDSHAKES_MAX: usize = 200;
/// The number of echoes per connection. All connections run concurrently.
const ROUNDS: u64 = 3;
/// The size of a message, in bytes.
const MESSAGE: usize = 300;
/// The limit on resident memory per connection, including both ends and their tasks. It is about
/// twice the measured 22 KiB.
const KIB_EACH_MAX: u64 = 48;

async fn serve(listener: Listener) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let (mut from, mut to) = stream.split();
            tokio::io::copy(&mut from, &mut to).await
        });
    }
}

async fn echo(stream: &mut Stream, seed: u64) {
    for round in 0..ROUNDS {
        let sent = bytes(seed * ROUNDS + round, MESSAGE);
        stream.write_all(&sent).await.unwrap();
        let mut got = vec![0; MESSAGE];
        stream.read_exact(&mut got).await.unwrap();
        assert_bytes(seed * ROUNDS + round, &got);
    }
}

async fn run_connections() {
    let connections: usize = tier(1_000, 10_000);
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap();
    let serving = tokio::spawn(serve(listener));
    // All clients share one UDP socket, because 10,000 would exceed the descriptor limit of some
    // systems.
    let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
    let before = resource_usage();

    let opening = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut connecting = JoinSet::new();
    for _ in 0..connections {
        let (endpoint, opening) = (endpoint.clone(), opening.clone());
        connecting.spawn(async move {
            let _permit = opening.acquire().await.unwrap();
            endpoint.connect(server).await.unwrap()
        });
    }
    let streams = connecting.join_all().await;
    assert_eq!(streams.len(), connections);

    let mut echoing = JoinSet::new();
    for (seed, mut stream) in (0..).zip(streams) {
        echoing.spawn(async move {
            echo(&mut stream, seed).await;
            stream
        });
    }
    let streams = echoing.join_all().await;
    let after = resource_usage();
    let each = growth_kib(before) / connections as u64;
    println!(
        "{connections} connections, {ROUNDS} echoes of {MESSAGE} bytes each: {each} KiB for each, both ends"
    );
    assert!(each <= KIB_EACH_MAX, "{each} KiB for each connection");
    if let Some((before, after)) = before.zip(after) {
        assert!(after.descriptors <= before.descriptors + 8, "{after:?}");
        let threads = after.threads;
        assert!(threads <= before.threads, "a thread was started: {threads}");
    }
    drop(streams);
    serving.abort();
}

#[test]
fn ten_thousand_connections_echo_in_one_runtime() {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(run_connections());
}
