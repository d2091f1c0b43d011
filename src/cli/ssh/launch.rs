//! Starts the server through ssh, and reads its offer.

use std::future::pending;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use aqueduct_secure::PeerKey;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Take};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::arguments::quoted;
use super::flags::Flags;
use super::offer::Offer;
use super::settings::Settings;
use crate::error::log;

/// The most output of a banner or a shell's profile that is read, from each pipe.
const OUTPUT_MAX: u64 = 1 << 20;
/// The second login repeats the messages of this one. They are shown only after this time, because
/// one may ask the user to touch a key or to open a link.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// How long ssh may take to exit after the end of its output.
const EXIT_WAIT: Duration = Duration::from_secs(1);

/// Why there is no tunnel.
pub(super) enum Failure {
    /// ssh could not log in, and has said why. Plain ssh would fail too.
    Login,
    /// The error names the cause and the remedy.
    Tunnel(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Tunnel(error)
    }
}

/// Returns the offer, and the ssh that is killed when it is dropped. It stays logged in, because some
/// systems end a user's processes at logout.
pub(super) async fn launch(
    flags: &Flags,
    settings: &Settings,
    key: &PeerKey,
) -> Result<(Offer, Child), Failure> {
    let mut ssh = Command::from(settings.login());
    ssh.arg(remote_command(flags, key)).kill_on_drop(true);
    ssh.stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut ssh = ssh.spawn()?;
    let (mut output, mut errors) = (Lines::of(ssh.stdout.take()), Lines::of(ssh.stderr.take()));
    let mut held = String::new();
    let show_errors = async {
        let _ = timeout(QUIET_TIME, async {
            hold(&mut errors, &mut held).await;
            pending::<()>().await;
        })
        .await;
        std::mem::take(&mut held).lines().for_each(log);
        while let Some(line) = errors.next().await {
            log(line);
        }
        pending().await
    };
    let offer = tokio::select! {
        biased;
        never = show_errors => never,
        offer = find_offer(&mut output) => offer,
    };
    if let Some(offer) = offer {
        return Ok((offer, ssh));
    }
    let ended = async {
        hold(&mut errors, &mut held).await;
        ssh.wait().await.ok()?.code()
    };
    let (host, path) = (settings.host(), &flags.remote_path);
    let why = match (timeout(EXIT_WAIT, ended).await.unwrap_or(None), errors.last) {
        (Some(255), _) if output.last.is_none() => {
            held.lines().for_each(log);
            return Err(Failure::Login);
        }
        (Some(126 | 127), _) => {
            format!("{host} has no command {path}; install it, or set --remote-path")
        }
        (Some(2), _) => format!("{path} on {host} is too old; upgrade it"),
        (_, None) => format!("{host} did not run {path}; the account needs a shell"),
        (_, Some(line)) => format!("cannot start {path} on {host}: {line}"),
    };
    Err(io::Error::other(why).into())
}

/// Collects ssh's messages. The one about a new host key is shown, because it will not be repeated.
async fn hold(errors: &mut Lines<impl AsyncRead + Unpin>, held: &mut String) {
    while let Some(line) = errors.next().await {
        match line.starts_with("Warning: Permanently added") {
            true => log(line),
            false => held.extend([line, "\n"]),
        }
    }
}

fn remote_command(flags: &Flags, key: &PeerKey) -> String {
    let path = match flags.remote_path.strip_prefix("~/") {
        Some(rest) => format!("~/{}", quoted(rest)),
        None => quoted(&flags.remote_path),
    };
    let (first, last, outage) = (flags.ports.start(), flags.ports.end(), flags.outage.flag());
    format!("{path} ssh --serve={key} --ports={first}-{last} {outage}")
}

async fn find_offer(output: &mut Lines<impl AsyncRead + Unpin>) -> Option<Offer> {
    loop {
        if let Some(offer) = Offer::parse(output.next().await?) {
            return Some(offer);
        }
    }
}

/// The lines of a pipe, up to [`OUTPUT_MAX`] bytes.
struct Lines<R> {
    reader: BufReader<Take<R>>,
    /// The start of a line, which a cancelled read has left.
    partial: Vec<u8>,
    last: Option<String>,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    fn of(pipe: Option<R>) -> Self {
        Lines {
            reader: BufReader::new(pipe.expect("it is piped").take(OUTPUT_MAX)),
            partial: Vec::new(),
            last: None,
        }
    }

    async fn next(&mut self) -> Option<&str> {
        self.reader
            .read_until(b'\n', &mut self.partial)
            .await
            .ok()?;
        let line = Some(std::mem::take(&mut self.partial)).filter(|it| !it.is_empty())?;
        Some(
            self.last
                .insert(String::from_utf8_lossy(&line).trim_end().to_owned()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_offer_is_found_after_noise_but_endless_noise_ends() {
        let noisy = &b"\xff\nAQUEDUCT-SSH 1 x y\nprompt> AQUEDUCT-SSH 1 7 a+b=\r\n"[..];
        let offer = find_offer(&mut Lines::of(Some(noisy))).await.unwrap();
        assert_eq!((offer.port, &*offer.key), (7, "a+b="));
        assert_eq!(
            find_offer(&mut Lines::of(Some(tokio::io::repeat(b'x')))).await,
            None
        );
    }
}
