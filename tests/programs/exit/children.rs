//! The child processes of the exit tests. Each writes data and exits in a different way.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::panic;
use std::process::exit;
use std::thread;
use std::time::Duration;

use aqueduct::protocol::congestion::Congestion;
use aqueduct::{CloseReason, Config, Endpoint, ExitGuard, Listener, Stream, StreamError};
use aqueduct::{drain, set_exit_drain};
use aqueduct_testkit::wait::bytes;
use tokio::io::AsyncWriteExt;
use tokio::runtime::{Builder, Runtime};

/// A transfer size that fits into the send buffer.
pub(crate) const BYTES: usize = 900_000;
/// A transfer size larger than a receiver will buffer for an exiting peer.
pub(crate) const MANY_BYTES: usize = 5_000_000;
/// The exit status of the children in `BLOCKED`.
pub(crate) const STATUS: i32 = 3;

pub(crate) const RETURNS: &str = "returns from main";
pub(crate) const PANICS: &str = "panics";
pub(crate) const WRITES_MUCH: &str = "writes more than the peer buffers";
pub(crate) const KEEPS_READING: &str = "keeps reading in a thread";
pub(crate) const TIMES_OUT: &str = "has a user timeout of two seconds";
pub(crate) const LIMITS_TO_A_SECOND: &str = "limits the drain to a second";
pub(crate) const GIVES_UP: &str = "gives up on a request after a second";
pub(crate) const SAYS_GOODBYE: &str = "writes to an idle stream and returns";
pub(crate) const HANDLES_SIGNALS: &str = "handles signals";
pub(crate) const DISABLES_THE_DRAIN: &str = "disables the drain";

/// The main function of a child. Its argument is the parent's address.
type Role = fn(String);

/// Children whose data must arrive.
pub(crate) const ROLES: [(&str, Role); 16] = [
    (RETURNS, |peer| drop(send(peer))),
    (PANICS, |peer| panic!("on purpose, with {:?}", send(peer))),
    ("exits", |peer| {
        drop(send(peer));
        exit(0)
    }),
    ("exits with the stream open", |peer| {
        let _open = send(peer);
        exit(0)
    }),
    ("opens in a thread and writes in main", |peer| {
        write(&in_a_thread(|| connect(peer)));
    }),
    ("writes in a thread and shuts down in main", |peer| {
        let stream = in_a_thread(|| send(peer));
        stream.shutdown(Shutdown::Write).expect("open");
    }),
    ("writes in a thread and binds in main", |peer| {
        let _open = in_a_thread(|| send(peer));
        Listener::bind("127.0.0.1:0").expect("a free port");
    }),
    ("touches no stream in main", |peer| {
        in_a_thread(|| drop(send(peer)));
    }),
    ("touches no stream in main and drains", |peer| {
        in_a_thread(|| drop(send(peer)));
        assert!(drain(Duration::from_secs(30)), "the parent reads");
    }),
    ("exits from another thread", |peer| {
        let _open = send(peer);
        in_a_thread(|| exit(0));
    }),
    ("awaits a spawned task", |peer| {
        let runtime = runtime(Builder::new_multi_thread());
        let task = runtime.spawn(send_async(peer));
        runtime.block_on(task).expect("no panic");
    }),
    ("exits inside its only runtime thread", |peer| {
        runtime(Builder::new_current_thread()).block_on(async {
            let _open = send_async(peer).await;
            exit(0)
        });
    }),
    ("writes through an endpoint", |peer| {
        let endpoint = Endpoint::bind("127.0.0.1:0").expect("a free port");
        write(&endpoint.connect(peer).expect("the parent listens"));
    }),
    ("relies on the guard alone", |peer| {
        let guard = ExitGuard::new();
        let _open = send(peer);
        drop(guard);
        set_exit_drain(Duration::ZERO);
    }),
    ("forks a child that exits", |peer| {
        let _open = send(peer);
        in_a_fork(use_own_streams);
    }),
    ("forks a child that uses inherited handles", |peer| {
        let stream = send(peer);
        let endpoint = Endpoint::bind("127.0.0.1:0").expect("a free port");
        let listener = endpoint.listen().expect("the first listener");
        in_a_fork(|| use_inherited(&stream, &endpoint, &listener));
    }),
];

/// Children that exit while one of the library's locks is held and will never be released.
pub(crate) const BLOCKED: [(&str, Role); 3] = [
    ("exits from a panic hook in a callback", |peer| {
        panic::set_hook(Box::new(|_| exit(STATUS)));
        run_under_lock(peer, || panic!("on purpose"));
    }),
    ("exits from a callback", |peer| {
        run_under_lock(peer, || exit(STATUS));
    }),
    ("exits while a callback hangs", |peer| {
        run_under_lock(peer, || {
            thread::spawn(|| exit(STATUS));
            hang();
        });
    }),
];

pub(crate) fn run_role(role: &str, peer: String) {
    let mut config = Config::new().with_send_buffer(MANY_BYTES);
    match role {
        LIMITS_TO_A_SECOND => set_exit_drain(Duration::from_secs(1)),
        DISABLES_THE_DRAIN => set_exit_drain(Duration::ZERO),
        WRITES_MUCH => {}
        GIVES_UP => return give_up(peer),
        SAYS_GOODBYE => {
            let config = config.with_idle_probe(Some(Duration::from_secs(1)));
            return drop(write_when_told(peer, &config));
        }
        HANDLES_SIGNALS => ctrlc::set_handler(|| {}).expect("the only handler"),
        KEEPS_READING => keep_reading(),
        TIMES_OUT => config = config.with_user_timeout(Some(Duration::from_secs(2))),
        _ => {
            let found = ROLES.iter().chain(&BLOCKED).find(|(name, _)| *name == role);
            return found.expect("a known role").1(peer);
        }
    }
    let mut stream = Stream::connect_with(peer, &config).expect("the parent listens");
    stream
        .write_all(&bytes(1, MANY_BYTES))
        .expect("buffer space");
}

/// Writes to the parent. Then has a different event loop run `callback` while that loop holds its
/// shard's lock.
fn run_under_lock(peer: String, callback: fn()) {
    let _open = send(peer);
    let congestion = Congestion::custom(move |_| {
        callback();
        unreachable!("the callback does not return")
    });
    let config = Config::new().with_congestion(congestion);
    let listener = Listener::bind_with("127.0.0.1:0", &config).expect("a free port");
    let endpoint = Endpoint::bind("127.0.0.1:0").expect("a free port");
    let _open = endpoint.connect(listener.local_addr().expect("bound"));
    hang();
}

/// Writes 100 bytes once standard input is closed.
fn write_when_told(peer: String, config: &Config) -> Stream {
    let mut stream = Stream::connect_with(peer, config).expect("the parent listens");
    stream.read_exact(&mut [0]).expect("a greeting");
    eprintln!("connected");
    io::stdin().read_to_end(&mut Vec::new()).expect("a pipe");
    stream.write_all(&bytes(1, 100)).expect("buffer space");
    stream
}

/// Sends a request, and waits a second for the response.
fn give_up(peer: String) {
    let mut stream = write_when_told(peer, &Config::new());
    let timeout = Some(Duration::from_secs(1));
    stream.set_read_timeout(timeout).expect("not zero");
    stream.read(&mut [0]).expect_err("the path is cut");
    eprintln!("timed out");
}

fn hang() {
    loop {
        thread::park();
    }
}

/// Starts a thread that slowly reads a stream whose data has all arrived. When the reads stop
/// returning data, the thread prints the result of one more read.
fn keep_reading() {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let mut sender = connect(listener.local_addr().expect("bound").to_string());
    let (mut upload, _) = listener.accept().expect("a connection");
    sender.write_all(&bytes(2, 200_000)).expect("buffer space");
    sender.close(Duration::from_secs(30)).expect("delivered");
    thread::spawn(move || {
        while matches!(upload.read(&mut [0]), Ok(1)) {
            thread::park_timeout(Duration::from_millis(1));
        }
        eprintln!("{:?}", upload.read(&mut [0]).map_err(|error| error.kind()));
    });
}

fn connect(peer: String) -> Stream {
    Stream::connect(peer).expect("the parent listens")
}

fn write(mut stream: &Stream) {
    stream.write_all(&bytes(1, BYTES)).expect("buffer space");
}

fn send(peer: String) -> Stream {
    let stream = connect(peer);
    write(&stream);
    stream
}

async fn send_async(peer: String) -> aqueduct::tokio::Stream {
    let stream = aqueduct::tokio::Stream::connect(peer).await;
    let mut stream = stream.expect("the parent listens");
    stream
        .write_all(&bytes(1, BYTES))
        .await
        .expect("buffer space");
    stream
}

fn runtime(mut builder: Builder) -> Runtime {
    builder.enable_all().build().expect("a runtime")
}

fn in_a_thread<T: Send>(act: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(act).join().expect("no panic"))
}

fn in_a_fork(act: impl FnOnce()) {
    match fork::fork().expect("fork succeeds") {
        fork::Fork::Child => {
            act();
            exit(0)
        }
        fork::Fork::Parent(child) => {
            assert_eq!(
                fork::waitpid(child).expect("the process exits"),
                0,
                "the fork failed"
            );
        }
    }
}

fn use_own_streams() {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let mut own = Stream::connect(listener.local_addr().expect("bound")).expect("it listens");
    own.write_all(b"!").expect("open");
    let (mut other, _) = listener.accept().expect("a connection");
    other.read_exact(&mut [0; 1]).expect("a byte");
}

fn use_inherited(mut stream: &Stream, endpoint: &Endpoint, listener: &Listener) {
    let outcomes: [io::Result<()>; 6] = [
        stream.read(&mut [0; 1]).map(drop),
        stream.write(b"corrupt").map(drop),
        stream.send_datagram(b"corrupt"),
        stream.shutdown(Shutdown::Both),
        listener.accept().map(drop),
        endpoint
            .connect(listener.local_addr().expect("bound"))
            .map(drop),
    ];
    for outcome in outcomes {
        let error = outcome.expect_err("it belongs to the parent");
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        let Some(StreamError::Failed { reason, .. }) = cause else {
            panic!("{error:?}");
        };
        assert_eq!(*reason, CloseReason::Forked);
    }
}
