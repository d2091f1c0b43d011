//! The process that opens the tunnel, and keeps it for as long as ssh has its socket.
//!
//! Its standard input is the listener for that socket. Its standard output is a socket to its parent,
//! on which it writes [`Report`]s, and sees the parent's end.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use aqueduct::Delivered;
use aqueduct::tokio::Stream;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::child::Forwarder;
use super::directory;
use super::key_exchange::KeyExchange;
use crate::error::{Error, print};
use crate::ssh::launch::{Failure, Launched};
use crate::ssh::linger::{HANGUP_CHECK, expiry, hangup, release_caller};
use crate::ssh::open::open;
use crate::ssh::plan::Plan;
use crate::threads::background;
use crate::tunnel::stdio::copy;
use crate::{nohup, signals};

/// How long a close takes at most, unless there is an outage.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the parent checks whether the carrier has ended.
const EXIT_CHECK: Duration = Duration::from_millis(5);

/// An event, which is written before ssh can see its consequences.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    Open { used_key: bool },
    Failed(Failure),
    HostKeyAccepted,
    Lost(String),
}

impl Report {
    /// Ignores errors, because the parent exits when ssh moves to the background.
    fn send(self) {
        if let Ok(line) = serde_json::to_string(&self) {
            let _ = print((line + "\n").as_bytes());
        }
    }
}

/// The parent's handle. Dropping it waits for the process, which plain ssh would keep as a zombie.
pub(super) struct Carrier {
    process: Child,
    socket: BufReader<UnixStream>,
}

impl Carrier {
    /// Waits until the tunnel is open. Also returns whether the first login has used a key.
    pub(super) fn start(
        mut command: Command,
        plan: &Plan,
        listener: UnixListener,
        forwarder: &Forwarder,
    ) -> Result<(Carrier, bool), Failure> {
        let (ours, theirs) = UnixStream::pair()?;
        plan.pass_to(&mut command)?;
        command
            .stdin(OwnedFd::from(listener))
            .stdout(OwnedFd::from(theirs));
        let (process, socket) = (command.spawn()?, BufReader::new(ours));
        drop(command);
        forwarder.defer_to(process.id(), || Carrier { process, socket }.opened())
    }

    fn opened(mut self) -> Result<(Carrier, bool), Failure> {
        let first = self.reports().next();
        self.socket.get_ref().set_nonblocking(true)?;
        match first {
            Some(Report::Open { used_key }) => Ok((self, used_key)),
            Some(Report::Failed(failure)) => Err(failure),
            _ => Err(Failure::Tunnel("the tunnel's process has ended".into())),
        }
    }

    /// Returns the reports that have arrived.
    pub(super) fn reports(&mut self) -> impl Iterator<Item = Report> {
        (&mut self.socket)
            .lines()
            .map_while(|line| serde_json::from_str(&line.ok()?).ok())
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        let _ = self.socket.get_ref().shutdown(Shutdown::Both);
        let start = Instant::now();
        while matches!(self.process.try_wait(), Ok(None)) && start.elapsed() < CLOSE_TIMEOUT {
            std::thread::sleep(EXIT_CHECK);
        }
    }
}

pub(super) async fn run(plan: &Plan) -> Result<(), Error> {
    // sftp ignores SIGINT for its ssh, so that Ctrl-C ends only a transfer.
    nohup::respect(nohup::Signal::SIGINT);
    let mut signals = signals::drain()?;
    let work = async {
        if let Err(failure) = serve(plan).await {
            Report::Failed(failure).send();
        }
        // The parent still needs the directory.
        parent_ended().await
    };
    let result = tokio::select! {
        result = work => result.map_err(Error::other),
        _ = signals.wait() => Ok(()),
    };
    let _ = directory::remove_inherited();
    result
}

async fn serve(plan: &Plan) -> Result<(), Failure> {
    let (stream, launched) = tokio::select! {
        opened = open(plan) => opened?,
        ended = parent_ended() => return Ok(ended?),
    };
    // With `-f` or `ControlPersist`, ssh outlives the terminal and closes the caller's pipes.
    nix::unistd::setsid().map_err(io::Error::from)?;
    release_caller()?;
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let listener = tokio::net::UnixListener::from_std(listener)?;
    let used_key = launched.used_key;
    Report::Open { used_key }.send();
    let ssh = tokio::select! {
        biased;
        accepted = listener.accept() => accepted?.0.into_std()?,
        // ssh has found a master after all. A socket without a peer closes the stream in order.
        _ = parent_ended() => UnixStream::pair()?.0,
    };
    let carried = carry(&ssh, &stream, launched, plan).await;
    let _ = ssh.shutdown(Shutdown::Both);
    Ok(carried?)
}

async fn parent_ended() -> io::Result<()> {
    let mut parent = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    // The parent writes nothing, so the read fails at its end.
    let _ = background(move || parent.read_exact(&mut [0]))?.await;
    Ok(())
}

async fn carry(ssh: &UnixStream, remote: &Stream, login: Launched, plan: &Plan) -> io::Result<()> {
    ssh.set_nonblocking(false)?;
    let (from, to) = (ssh.try_clone()?, remote.blocking().try_clone()?);
    let up = background(move || {
        let _ = copy(Watched(&from, KeyExchange::default()), &to);
        let _ = to.shutdown(Shutdown::Write);
        copy(&from, io::sink())
    })?;
    let (from, to) = (remote.blocking().try_clone()?, ssh.try_clone()?);
    let down = background(move || {
        let _ = copy(&from, &to);
        // sshd may reset at the end of a session. ssh reports an early end itself.
        if let Some(why) = from
            .failure()
            .filter(|it| it.kind() != ErrorKind::ConnectionReset)
        {
            let why = crate::explain::outage(&why).unwrap_or_else(|| why.to_string());
            Report::Lost(format!("connection lost: {why}")).send();
        }
        let _ = to.shutdown(Shutdown::Write);
        copy(&from, io::sink())
    })?;
    tokio::select! {
        _ = up => {}
        // In an outage, `up` may be blocked in a write when ssh exits.
        () = hangup(ssh, HANGUP_CHECK) => {}
    }
    let mut login = Some(login);
    let log_out = async {
        sleep(CLOSE_TIMEOUT).await;
        drop(login.take());
        std::future::pending().await
    };
    tokio::select! {
        // Only the server's own close shows that the session has ended there.
        closed = down => closed?,
        () = log_out => {}
        () = expiry(plan.outage.time()) => {
            // This DISCARDS the input that the server has not received.
            remote.abort(0);
            return Err(ErrorKind::TimedOut.into());
        }
    }
    timeout(CLOSE_TIMEOUT, remote.wait_delivered(Delivered::Acked)).await??;
    remote.set_linger(None)
}

/// Reads from ssh, and reports the end of its key exchange.
struct Watched<'a>(&'a UnixStream, KeyExchange);

impl Read for Watched<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        if self.1.ends_in(&buffer[..len]) {
            Report::HostKeyAccepted.send();
        }
        Ok(len)
    }
}
