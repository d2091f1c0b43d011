//! Runs an axum server and hyper's client in the simulator, through 3% loss and a partition.
//!
//! ```text
//! cd examples/ecosystem && cargo run --features sim --example sim_http
//! ```
//!
//! The output depends only on the seed, which `AQUEDUCT_SEED` sets. Your own program needs the features
//! `sim-tokio` and `axum` of aqueduct.

use std::error::Error;
use std::time::Duration;

use aqueduct::sim::tokio::{Listener, Stream, World};
use aqueduct::sim::{Link, Loss, seed};
use axum::{Router, routing::get};
use http_body_util::{BodyExt, Empty};
use hyper::{Request, header::DATE};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, sleep};

static PAGE: [u8; 100_000] = [7; 100_000];

async fn serve() -> std::io::Result<()> {
    // hyper would take this header from the wall clock, and the bytes would differ in each run.
    let date = [(DATE, "Thu, 01 Jan 1970 00:00:00 GMT")];
    let router = Router::new().route("/", get((date, PAGE.to_vec())));
    axum::serve(Listener::bind("0.0.0.0:80").await?, router).await
}

async fn fetch_every_5_s() -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let stream = TokioIo::new(Stream::connect("server:80").await?);
    let (mut client, connection) = hyper::client::conn::http1::handshake(stream).await?;
    tokio::spawn(connection);
    for _ in 0..10 {
        let sent = Instant::now();
        let response = client.send_request(Request::new(Empty::<&[u8]>::new()));
        let page = response.await?.collect().await?.to_bytes();
        assert!(page == PAGE[..], "the page has changed");
        let (at, took) = ((sent - start).as_secs_f64(), sent.elapsed().as_secs_f64());
        println!("{at:6.2} s: {} bytes in {took:.3} s", page.len());
        sleep(Duration::from_secs(5)).await;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut world = World::new(seed(1));
    let (client, server) = (world.add_host("client"), world.add_host("server"));
    let link = Link::new()
        .rate_bits(10_000_000)
        .queue_bytes(100_000)
        .delay(Duration::from_millis(50))
        .loss(Loss::random(0.03));
    world.link(client, server, link);
    world.after(Duration::from_secs(20), move |sim| {
        println!(" 20.00 s: the link goes down for 30 s");
        sim.partition(client, server);
    });
    world.after(Duration::from_secs(50), move |sim| sim.heal(client, server));

    println!("seed {}", world.seed());
    world.start(server, serve);
    world.block_on(client, fetch_every_5_s())?;
    let trace = world.trace();
    println!("{} datagrams, hash {:016x}", trace.count(), trace.hash());
    Ok(())
}
