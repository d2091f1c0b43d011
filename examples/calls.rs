//! An RPC server and client. Shows typed calls, a deadline, at-most-once execution, and small calls
//! that run alongside a large one.
//!
//! `cargo run --release --features rpc --example calls`

use std::error::Error;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use aqueduct::msg::{
    AtMostOnceConfig, BodyReader, CallCx, CallOptions, Class, Codec, CodecError, Hello, Json, Pool,
    PoolConfig, Reply, RpcServer, ServerConfig, Service, Status, code,
};
use aqueduct::{Endpoint, Listener, drain};

const ADD: u16 = 1;
const DEPOSIT: u16 = 2;
const COUNT: u16 = 3;
const DREAM: u16 = 4;

/// A bank with one account. It also has a method that counts the bytes of a request, and one that
/// runs until it is cancelled.
#[derive(Default)]
struct Bank {
    balance: AtomicU64,
}

impl Service for Bank {
    fn call(&self, cx: &CallCx, mut body: BodyReader) -> Result<Reply, Status> {
        match cx.method {
            ADD => {
                let (a, b): (i64, i64) = Json.decode(&whole(body)?).map_err(CodecError::refuse)?;
                Ok(Reply::Whole(Json.encode(&a.saturating_add(b))?))
            }
            DEPOSIT => self.deposit(body),
            COUNT => {
                let counted = std::io::copy(&mut body, &mut std::io::sink());
                let counted = counted.map_err(|error| Status::new(500, error.to_string()))?;
                Ok(Reply::Whole(Json.encode(&counted)?))
            }
            DREAM => {
                while !cx.is_cancelled() {
                    thread::yield_now();
                }
                Err(Status::new(500, "woken up"))
            }
            method => Err(Status::refused(
                code::UNKNOWN_METHOD,
                format!("no method {method}"),
            )),
        }
    }
}

impl Bank {
    /// Adds to the balance. The server executes calls at most once, so a client's retry does not
    /// run this method again.
    fn deposit(&self, body: BodyReader) -> Result<Reply, Status> {
        let amount: u64 = Json.decode(&whole(body)?).map_err(CodecError::refuse)?;
        let before = self.balance.fetch_add(amount, Ordering::Relaxed);
        Ok(Reply::Whole(Json.encode(&before.wrapping_add(amount))?))
    }
}

fn whole(body: BodyReader) -> Result<bytes::Bytes, Status> {
    body.read_whole(1 << 20)
        .map_err(|error| Status::refused(code::TOO_LARGE, error.to_string()))
}

/// Starts a server on a free loopback port, and returns its address.
fn start_server() -> Result<SocketAddr, Box<dyn Error>> {
    let hello = Hello {
        node: "bank".into(),
        incarnation: 1,
        ..Hello::default()
    };
    let server = RpcServer::with_service(hello, ServerConfig::default(), Bank::default())
        .with_at_most_once(AtMostOnceConfig::default());
    let listener = Listener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || server.serve(&listener));
    Ok(address)
}

fn main() -> Result<(), Box<dyn Error>> {
    let address = start_server()?;
    let endpoint = Endpoint::bind("127.0.0.1:0")?;
    let hello = Hello {
        node: "teller".into(),
        expect_node: "bank".into(),
        ..Hello::default()
    };
    let connect = move |_| endpoint.connect(address);
    let pool = Pool::with(connect, hello, PoolConfig::default()).with_at_most_once();
    let client = pool.client(Class::NORMAL)?;
    println!("connected to {:?} at {address}", client.peer().node);

    let sum: i64 = client.call_value(&Json, ADD, &(40, 2))?;
    println!("40 + 2 = {sum}");

    // If the connection breaks, the pool retries and the deposit is still made once.
    let amount = Json.encode(&100)?;
    let balance = pool.call(Class::NORMAL, DEPOSIT, amount, &CallOptions::default())?;
    let balance: u64 = Json.decode(&balance)?;
    println!("deposit of 100: the balance is {balance}");

    let options = CallOptions::default().with_timeout(Duration::from_millis(50));
    match client.call_with(DREAM, bytes::Bytes::new(), &options) {
        Err(error) => println!(
            "a call that misses its deadline: {error} (maybe executed: {})",
            error.maybe_executed()
        ),
        Ok(_) => return Err("the slow call should have timed out".into()),
    }
    beside_a_long_one(&pool)?;
    drop((client, pool));
    drain(Duration::from_secs(2));
    Ok(())
}

/// Streams 64 MiB as a bulk call (`Class::BULK`), and meanwhile makes small calls in a separate
/// traffic class (`Class::CONTROL`).
fn beside_a_long_one(pool: &Pool) -> Result<(), Box<dyn Error>> {
    let bulk = pool.client(Class::BULK)?;
    let (mut request, mut answer) = bulk.call_streaming(COUNT, &CallOptions::default())?;
    let writer = thread::spawn(move || -> std::io::Result<()> {
        for _ in 0..1_024 {
            request.write_all(&[7; 65_536])?;
        }
        request.finish();
        Ok(())
    });
    let control = pool.client(Class::CONTROL)?;
    let mut small = 0;
    while !writer.is_finished() || small == 0 {
        let sum: i64 = control.call_value(&Json, ADD, &(small, 1))?;
        small = sum;
    }
    writer.join().map_err(|_| "the writer panicked")??;
    let mut counted = String::new();
    answer.read_to_string(&mut counted)?;
    println!(
        "{counted} bytes in one call, {} small calls meanwhile",
        small
    );
    Ok(())
}
