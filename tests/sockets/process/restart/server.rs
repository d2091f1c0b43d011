//! An echo server in a child process, which takes commands on stdin and answers on stdout.
//!
//! It starts each stream with its own tag, so that a client can tell the processes apart.

use std::env;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio, exit};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use aqueduct::{Config, Endpoint, EndpointConfig, Listener, TcpMode};
use aqueduct_secure::{PrivateKey, Security};
use aqueduct_testkit::wait::bytes;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use rustix::process::{Resource, Rlimit, setrlimit};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::io::AsyncWriteExt;

const IS_SERVER: &str = "AQUEDUCT_TEST_IS_SERVER";
const ARGUMENTS: [&str; 4] = [
    "--exact",
    "process::restart::server::child",
    "--nocapture",
    "--test-threads=1",
];
const POLL: Duration = Duration::from_millis(1);
/// The length of the response that the `exits` server leaves to the exit drain.
/// It exceeds the 4 MiB that a client buffers for an exiting peer, so the exit waits for the reader.
pub(super) const LAST_RESPONSE: usize = 4_400_000;

/// A private key in DER format, or nothing for plaintext.
#[derive(Clone, Default)]
pub(super) struct Key(Vec<u8>);

impl Key {
    pub(super) fn both_modes() -> [Key; 2] {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("randomness");
        [Key::default(), Key(pair.serialize_der())]
    }

    pub(super) fn config(&self) -> Config {
        if self.0.is_empty() {
            return Config::new();
        }
        let key = PrivateKey::from_der(self.0.clone().try_into().expect("DER")).expect("a key");
        Config::new().with_security(Security::new(&key, [key.public_key()]))
    }
}

/// The parent's handle to a server. Dropping it kills the process.
pub(super) struct Server {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Server {
    /// Starts a process with this descriptor limit, in the caller's network namespace.
    pub(super) fn with_limit(descriptors: usize) -> Server {
        let mut shell = Command::new("sh");
        let script = format!("ulimit -n {descriptors} && exec \"$0\" \"$@\"");
        let this = env::current_exe().expect("this binary");
        Server::spawn(shell.args(["-c", &script]).arg(this))
    }

    pub(super) fn new() -> Server {
        Server::with_limit(256)
    }

    pub(super) fn of_another_user() -> Server {
        // That user may not be able to search the binary's directory.
        Server::spawn(Command::new("/proc/self/exe").uid(65_534).gid(65_534))
    }

    fn spawn(command: &mut Command) -> Server {
        let command = command.args(ARGUMENTS).env(IS_SERVER, "1");
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("this binary runs");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        Server { child, stdout }
    }

    /// Sends a command, and returns the answer.
    pub(super) fn ask(&mut self, command: &str) -> String {
        let stdin = self.child.stdin.as_mut().expect("piped");
        writeln!(stdin, "{command}").expect("the server runs");
        let mut lines = (&mut self.stdout).lines().map(|line| line.expect("text"));
        let answer = lines.find_map(|line| Some(line.split_once("answer: ")?.1.to_owned()));
        answer.expect("the server answers")
    }

    /// Returns `ok`, or the kind of error.
    pub(super) fn bind(&mut self, api: &str, at: &str, tag: u8, key: &Key) -> String {
        let key: String = key.0.iter().map(|byte| format!(" {byte}")).collect();
        self.ask(&format!("bind {api} {at} {tag}{key}"))
    }

    pub(super) fn drop_listener(&mut self) {
        assert_eq!(self.ask("drop"), "ok");
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().try_into().expect("a process ID"))
    }

    pub(super) fn pause(&self) {
        kill(self.pid(), Signal::SIGSTOP).expect("the server runs");
        waitpid(self.pid(), Some(WaitPidFlag::WUNTRACED)).expect("it stops");
    }

    pub(super) fn resume(&self) {
        kill(self.pid(), Signal::SIGCONT).expect("the server runs");
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("a child").is_none()
    }

    pub(super) fn has_succeeded(&mut self) -> bool {
        self.child.wait().expect("a child").success()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Owns a listener. Each call serves the connections that are waiting.
type Acceptor = Box<dyn FnMut()>;

/// The entry point of the child process. Does nothing when run as an ordinary test.
#[test]
fn child() {
    if env::var_os(IS_SERVER).is_none() {
        return;
    }
    let (sender, commands) = mpsc::channel();
    let mut lines = BufReader::new(io::stdin()).lines();
    thread::spawn(move || lines.try_for_each(|line| sender.send(line.expect("text"))));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut acceptor = None::<Acceptor>;
    loop {
        acceptor.iter_mut().for_each(|accept| accept());
        let command = match commands.recv_timeout(POLL) {
            Ok(command) => command,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => exit(1),
        };
        let mut outcome = Ok(());
        match &command.split(' ').collect::<Vec<_>>()[..] {
            ["bind", api, at, numbers @ ..] => {
                let mut numbers = numbers.iter().map(|it| it.parse().expect("a byte"));
                let tag = numbers.next().expect("a tag");
                let (at, config) = (at.parse().expect("an address"), Key(numbers.collect()));
                let bound = bind(api, at, tag, config.config(), runtime.handle());
                outcome = bound.map(|bound| acceptor = Some(bound));
            }
            ["drop"] => acceptor = None,
            ["exhaust"] => forbid_new_descriptors(),
            ["share", at] => outcome = bind_shared(at.parse().expect("an address")),
            ["request", at] => outcome = request_sockets(at),
            other => panic!("no such command: {other:?}"),
        }
        match outcome {
            Ok(()) => println!("answer: ok"),
            Err(error) => println!("answer: {:?}", error.kind()),
        }
    }
}

/// Opening files until that fails would miss a descriptor that another thread holds for a moment.
fn forbid_new_descriptors() {
    let (current, maximum) = (Some(3), Some(3));
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("a lower limit");
    File::open("/dev/null").expect_err("stdin, stdout and stderr fill the limit");
}

fn bind(
    api: &str,
    at: SocketAddr,
    tag: u8,
    config: Config,
    runtime: &tokio::runtime::Handle,
) -> io::Result<Acceptor> {
    let (api, config) = match api.strip_suffix("+tcp") {
        Some(api) => (api, config.with_tcp(TcpMode::Fallback)),
        None => (api, config),
    };
    let listener = match api {
        "blocking" => Listener::bind_with(at, &config)?,
        "exits" => Listener::bind_with(at, &config.with_send_buffer(LAST_RESPONSE))?,
        "mio" => {
            let listener = aqueduct::mio::Listener::bind_with(at, &config)?;
            return Ok(Box::new(move || {
                while let Ok((stream, _)) = listener.accept() {
                    thread::spawn(move || echo(stream, tag));
                }
            }));
        }
        "tokio" => {
            let listener = runtime.block_on(aqueduct::tokio::Listener::bind_with(at, &config))?;
            return Ok(accept_tasks(listener, tag, runtime.clone()));
        }
        "socket" => {
            let _entered = runtime.enter();
            let socket = match at {
                SocketAddr::V4(_) => aqueduct::tokio::Socket::new_v4()?,
                SocketAddr::V6(_) => aqueduct::tokio::Socket::new_v6()?,
            };
            socket.set_config(&config)?;
            socket.bind(at)?;
            return Ok(accept_tasks(socket.listen(128)?, tag, runtime.clone()));
        }
        shards => {
            let (shards, buffer) = shards.split_once('x').unwrap_or((shards, "8388608"));
            let endpoint = EndpointConfig::new().with_socket_buffer(buffer.parse().expect("bytes"));
            let builder = Endpoint::builder().endpoint_config(endpoint);
            let builder = builder.shards(shards.parse().expect("a number"));
            builder.config(config).bind(at)?.listen()?
        }
    };
    listener.set_nonblocking(true)?;
    let exits = api == "exits";
    Ok(Box::new(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            if exits {
                stream.write_all(&bytes(7, LAST_RESPONSE)).expect("open");
                exit(0);
            }
            thread::spawn(move || echo(stream, tag));
        }
    }))
}

fn accept_tasks(
    listener: aqueduct::tokio::Listener,
    tag: u8,
    runtime: tokio::runtime::Handle,
) -> Acceptor {
    Box::new(move || {
        let accept = || async { tokio::time::timeout(POLL, listener.accept()).await };
        while let Ok(Ok((mut stream, _))) = runtime.block_on(accept()) {
            runtime.spawn(async move {
                stream.write_u8(tag).await?;
                let (mut reader, mut writer) = stream.split();
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }
    })
}

/// Echoes on a blocking or a non-blocking stream.
fn echo(mut stream: impl Read + Write, tag: u8) -> io::Result<()> {
    let (mut buffer, mut unsent) = (vec![tag; 16 << 10], 0..1);
    loop {
        let step = match unsent.is_empty() {
            true => stream.read(&mut buffer).inspect(|len| unsent = 0..*len),
            false => (stream.write(&buffer[unsent.clone()])).inspect(|len| unsent.start += len),
        };
        match step {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::park_timeout(POLL),
            step => _ = step?,
        }
    }
}

/// Binds a UDP socket with both options for sharing a port.
fn bind_shared(at: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(at), Type::DGRAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.bind(&at.into())
}

/// Requests the sockets of the first offer for `at`, without checking whose it is.
fn request_sockets(at: &str) -> io::Result<()> {
    let mut socket = Socket::new(Domain::UNIX, Type::SEQPACKET, None)?;
    let name = SockAddr::unix(format!("\0aqueduct/{at}/0"))?;
    socket.connect(&name).expect("an offer");
    let answer = (socket.write_all(&[1, 1])).and_then(|()| socket.read_exact(&mut [0; 2]));
    answer.map_err(|_| ErrorKind::PermissionDenied.into())
}
