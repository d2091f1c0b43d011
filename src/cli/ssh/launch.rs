//! Starts the server through ssh, and reads its offer.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use aqueduct_secure::PeerKey;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Take};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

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

/// Returns the offer, and the ssh that is killed when it is dropped. It stays logged in, because some
/// systems end a user's processes at logout. An error names the cause and the remedy.
pub(super) async fn launch(
    flags: &Flags,
    settings: &Settings,
    key: &PeerKey,
) -> io::Result<(Offer, Child)> {
    let mut ssh = Command::from(settings.login());
    ssh.arg(remote_command(flags, key)).kill_on_drop(true);
    ssh.stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut ssh = ssh.spawn()?;
    let (mut output, mut errors) = (Lines::of(ssh.stdout.take()), Lines::of(ssh.stderr.take()));
    let show_errors = async {
        sleep(QUIET_TIME).await;
        while let Some(line) = errors.next().await {
            log(line);
        }
        std::future::pending().await
    };
    let offer = tokio::select! {
        offer = find_offer(&mut output) => offer,
        never = show_errors => never,
    };
    if let Some(offer) = offer {
        return Ok((offer, ssh));
    }
    let ended = async {
        while errors.next().await.is_some() {}
        ssh.wait().await.ok()?.code()
    };
    let (host, path) = (settings.host(), &flags.remote_path);
    Err(io::Error::other(
        match timeout(EXIT_WAIT, ended).await.unwrap_or(None) {
            Some(126 | 127) => {
                format!("{host} has no command {path}; install it, or set --remote-path")
            }
            Some(2) => format!("{path} on {host} is too old; upgrade it"),
            Some(255) => format!("the login has failed: {}", errors.last),
            _ if errors.last.is_empty() => {
                format!("{host} did not run {path}; the account needs a shell")
            }
            _ => format!("cannot start {path} on {host}: {}", errors.last),
        },
    ))
}

fn remote_command(flags: &Flags, key: &PeerKey) -> String {
    // The remote shell starts in the home directory.
    let path = match flags.remote_path.strip_prefix("~/") {
        Some(rest) => quoted(&format!("./{rest}")),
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
    last: String,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    fn of(pipe: Option<R>) -> Self {
        Lines {
            reader: BufReader::new(pipe.expect("it is piped").take(OUTPUT_MAX)),
            last: String::new(),
        }
    }

    async fn next(&mut self) -> Option<&str> {
        let mut line = Vec::new();
        let read = self.reader.read_until(b'\n', &mut line).await;
        read.ok().filter(|len| *len > 0)?;
        self.last = String::from_utf8_lossy(&line).trim_end().to_owned();
        Some(&self.last)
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
