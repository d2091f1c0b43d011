//! An RPC server and its client. `.ci/full interop` compiles this with each version of aqueduct.
//!
//! Without arguments, it serves on loopback and prints its address. With an address, it calls.

use std::env;
use std::error::Error;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use aqueduct::msg::{
    BodyReader, CallCx, CallOptions, Class, ClientConfig, Hello, Pool, Reply, RpcServer, Sequencer,
    ServerConfig, Service, Status,
};
use aqueduct::{Endpoint, Listener};

const ECHO: u16 = 1;
const KEY: u16 = 2;
const HANG: u16 = 3;
const CANCELLED: u16 = 4;

#[derive(Default)]
struct Server {
    /// Whether the call to `HANG` was cancelled. Set when that call ends.
    cancelled: OnceLock<bool>,
}

impl Service for Server {
    fn call(&self, cx: &CallCx, mut body: BodyReader) -> Result<Reply, Status> {
        let mut reply = Vec::new();
        match cx.method {
            ECHO => drop(body.read_to_end(&mut reply).expect("the request is whole")),
            KEY => reply.push(u8::from(cx.ext.idem == Some(Sequencer::new(7).next_key()))),
            HANG => {
                // The client never finishes this request, so only a cancellation ends the read.
                let read = body.read_to_end(&mut reply);
                self.cancelled.get_or_init(|| read.is_err());
                return Err(Status::new(500, "cancelled"));
            }
            CANCELLED => reply.push(u8::from(*self.cancelled.wait())),
            _ => return Err(Status::refused(404, "no such method")),
        }
        Ok(Reply::Whole(reply.into()))
    }
}

fn hello(node: &'static str, expected: &'static str) -> Hello {
    Hello {
        node: node.into(),
        expect_node: expected.into(),
        ..Hello::default()
    }
}

fn call(address: SocketAddr) -> Result<(), Box<dyn Error>> {
    let endpoint = Endpoint::bind("127.0.0.1:0")?;
    let connect = move |_| endpoint.connect(address);
    let config = ClientConfig::default();
    let pool = Pool::new(connect, hello("client", "server"), config, 1);
    let client = pool.client(Class::NORMAL)?;
    let call = |id, body: &[u8], options| client.call_with(id, body.to_vec().into(), &options);
    let plain = CallOptions::default;

    let data: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
    for size in [0, 1, 100_000] {
        assert!(call(ECHO, &data[..size], plain())? == data[..size]);
    }
    let bulk = pool.client(Class::BULK)?;
    let (mut request, mut response) = bulk.call_streaming(ECHO, &plain())?;
    request.write_all(&data)?;
    request.finish();
    let mut echoed = Vec::new();
    response.read_to_end(&mut echoed)?;
    assert!(echoed == data, "the streamed data differs");

    let idem = Some(Sequencer::new(7).next_key());
    let mut keyed = plain();
    keyed.idem = idem;
    assert_eq!(call(KEY, &[], keyed)?[..], [1]);

    let refusal = call(99, &[], plain()).expect_err("the method does not exist");
    assert!(refusal.to_string().contains("no such method") && !refusal.maybe_executed());

    let mut short = plain();
    short.timeout = Some(Duration::from_secs(1));
    let (mut request, response) = client.call_streaming(HANG, &short)?;
    request.send(vec![0].into())?;
    let late = response.read_whole(1).expect_err("it never returns");
    assert!(late.maybe_executed());
    assert_eq!(call(CANCELLED, &[], plain())?[..], [1]);
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    if let Some(address) = env::args().nth(1) {
        return call(address.parse()?);
    }
    let listener = Listener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    let config = ServerConfig::default();
    RpcServer::with_service(hello("server", ""), config, Server::default()).serve(&listener)?;
    Ok(())
}
