//! The `ProxyCommand`, which joins ssh's pipes to the host's sshd.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::pin::pin;
use std::time::Duration;

use aqueduct::tokio::Stream;
use tokio::time::timeout;

use super::launch::{Failure, Launched, repeat};
#[cfg(unix)]
use super::linger;
use super::open::open;
use super::plain;
use super::plan::Plan;
use crate::error::{Code, Error};
use crate::signals;
use crate::tunnel::stdio;

/// How long the stream may take to close after a signal. ssh sends SIGHUP as it exits.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

enum Route {
    Tunnel(Box<Stream>),
    Tcp(TcpStream),
}

pub(super) async fn run(plan: &Plan) -> Result<(), Error> {
    // sftp ignores SIGINT for its ssh, so that Ctrl-C ends only a transfer.
    #[cfg(unix)]
    crate::nohup::respect(crate::nohup::Signal::SIGINT);
    let mut signals = signals::drain()?;
    let (route, login) = tokio::select! {
        biased;
        _ = signals.wait() => return Err(Error::new(Code::Interrupted, "")),
        route = connect(plan) => route?,
    };
    // With `-f` or `ControlPersist`, ssh outlives the terminal. This fails if a shell has started
    // this process as a job, which should end with the terminal.
    #[cfg(unix)]
    let _ = nix::unistd::setsid();
    #[cfg(unix)]
    let _mark = login.is_some().then(super::master::mark_parent);
    #[cfg(unix)]
    let ssh_ended = linger::hangup(std::io::stdout(), linger::HANGUP_CHECK);
    #[cfg(not(unix))]
    let ssh_ended = std::future::pending::<()>();
    let mut session = pin!(carry(route));
    tokio::select! {
        result = &mut session => return result,
        _ = signals.wait() => {}
        () = ssh_ended, if login.is_some() => {}
    }
    if timeout(CLOSE_TIMEOUT, &mut session).await.is_err() && login.is_some() {
        drop(login);
        #[cfg(unix)]
        if linger::has_hung_up(std::io::stdout()) {
            linger::release_caller()
                .and_then(|()| stdio::close_stdout())
                .map_err(Error::other)?;
            tokio::select! {
                _ = session => {}
                // The exit resets the stream, and DISCARDS the input that the server has not received.
                () = linger::expiry(plan.outage.time()) => {}
                // An earlier SIGTERM counts too, so that this wait never delays a shutdown.
                () = signals.wait_for(signals::Signal::Terminate) => {}
            }
        }
    }
    Err(Error::new(Code::Interrupted, ""))
}

async fn connect(plan: &Plan) -> Result<(Route, Option<Launched>), Error> {
    let opened = match plan.settings.is_on("ProxyJump") {
        true => Err(Failure::Tunnel(
            "the tunnel would bypass the jump host".into(),
        )),
        false => open(plan).await,
    };
    let why = match opened {
        Ok((stream, login)) => return Ok((Route::Tunnel(Box::new(stream)), Some(login))),
        Err(Failure::Tunnel(why)) => why,
        // The calling ssh may have a key or known hosts that this process was not told of. It makes
        // its own checks, and can show their results when it discards the messages of its proxy.
        Err(Failure::Login(messages)) if plan.flags.stdio && !plan.flags.no_fallback => {
            match messages.lines().last() {
                Some(line) => format!("the first login failed: {line}"),
                None => "the first login failed".into(),
            }
        }
        Err(Failure::Login(messages)) => {
            messages.lines().for_each(repeat);
            return Err(Error::new(Code::Ssh, ""));
        }
    };
    plan.fall_back(Code::Connect, why)?;
    Ok((Route::Tcp(plain::connect(plan).await?), None))
}

async fn carry(route: Route) -> Result<(), Error> {
    let carried = match route {
        Route::Tunnel(stream) => stdio::carry(&stream).await,
        Route::Tcp(stream) => plain::carry(stream).await,
    };
    carried.map_err(|error| match error.kind() {
        // Either side may close first at the end of a session. ssh reports an early end itself.
        ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::NotConnected => {
            Error::new(Code::Lost, "")
        }
        kind => Error::lost(std::io::Error::new(
            kind,
            crate::explain::describe_with_outage(&error),
        )),
    })
}
