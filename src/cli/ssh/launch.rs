//! Starts the server through ssh, and reads its offer.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use aqueduct_secure::PeerKey;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Take};
use tokio::process::ChildStdout;
use tokio::time::timeout;

use super::login::{Errors, Login, METHOD_TAG};
use super::offer::Offer;
use super::plan::Plan;
use crate::logging::escaped;

/// The most output of a banner or a shell's profile that is read, from each pipe.
const OUTPUT_MAX: u64 = 1 << 20;
/// How much of that output an error quotes.
const LINE_CHARS: usize = 200;
/// The second login repeats the messages of this one. They are shown only after this time, because
/// one may ask the user to open a link.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// How long ssh may take to exit after the end of its output.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// After the login, the server has this time to start, and [`START_LOGINS`] times the login's.
const START_MIN: Duration = Duration::from_secs(10);
const START_LOGINS: u32 = 4;
const START_MAX: Duration = Duration::from_secs(60);
/// The fewest round trips that a login takes, and the start of a command after it.
const LOGIN_ROUND_TRIPS: u32 = 5;
const START_ROUND_TRIPS: u32 = 2;
/// How the lines begin that `-v` adds after a command's own.
const TRACE: [&str; 3] = ["debug", "Transferred: ", "Bytes per second: "];

/// Why there is no tunnel.
#[derive(Serialize, Deserialize)]
pub(super) enum Failure {
    /// ssh could not log in. These of its messages have not been shown.
    Login(String),
    /// The text names the cause and the remedy.
    Tunnel(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Tunnel(error.to_string())
    }
}

pub(super) struct Launched {
    pub(super) offer: Offer,
    /// An upper bound of the path's RTT.
    pub(super) rtt_max: Duration,
    /// Whether ssh has said that a key completed the login.
    #[cfg_attr(windows, expect(dead_code, reason = "ssh has started already"))]
    pub(super) used_key: bool,
    /// It stays logged in, because some systems end a user's processes at logout.
    _login: Login,
    /// A server that still waits for its client takes the close of its output for a logout.
    _output: Lines<ChildStdout>,
}

pub(super) async fn launch(plan: &Plan, key: &PeerKey) -> Result<Launched, Failure> {
    let ((mut login, errors), began) = (Login::start(plan, key)?, Instant::now());
    let mut output = Lines::of(login.ssh.stdout.take());
    let mut messages = Messages::new(errors, plan.settings.is_verbose());
    let quiet = timeout(QUIET_TIME, output.has_more());
    let has_logged_in = match messages.during(Show::Later, quiet).await {
        Ok(has_more) => has_more,
        Err(_) => messages.during(Show::Now, output.has_more()).await,
    };
    let login_time = began.elapsed();
    let limit = match plan.flags.no_fallback {
        true => START_MAX,
        false => (START_MIN + login_time * START_LOGINS).min(START_MAX),
    };
    let (host, path) = (plan.settings.host(), &plan.flags.remote_path);
    let Ok(offer) = messages
        .during(Show::Later, timeout(limit, find_offer(&mut output)))
        .await
    else {
        return Err(Failure::Tunnel(format!(
            "{host} did not start {path} within {limit:.0?}; check the shell's startup files"
        )));
    };
    let printed = match offer {
        Err(line) => line,
        Ok(offer) => {
            // A prompt lengthens only the login, and a slow shell only the start.
            let start_time = began.elapsed() - login_time;
            return Ok(Launched {
                offer,
                rtt_max: (login_time / LOGIN_ROUND_TRIPS).min(start_time / START_ROUND_TRIPS),
                used_key: messages.used_key,
                _login: login,
                _output: output,
            });
        }
    };
    let ended = async {
        messages.read(Show::Later).await;
        login.ssh.wait().await.ok()?.code()
    };
    let code = timeout(EXIT_WAIT, ended).await.unwrap_or(None);
    if !has_logged_in && matches!(code, Some(255) | None) {
        return Err(Failure::Login(messages.held));
    }
    let last = if messages.last.is_empty() {
        &printed
    } else {
        &messages.last
    };
    Err(Failure::Tunnel(match (code, last.as_str()) {
        (Some(127), _) => format!("{host} has no command {path}; install it, or set --remote-path"),
        _ if last.ends_with("try '--help'.") => format!("{path} on {host} is too old; upgrade it"),
        (_, "") => format!("cannot start {path} on {host}: the command ended without output"),
        (_, line) => format!("cannot start {path} on {host}, which printed: {line:.LINE_CHARS$}"),
    }))
}

/// Prints a message of ssh. A banner keeps its tabs, and other control characters are escaped.
pub(super) fn repeat(line: &str) {
    let parts = Vec::from_iter(line.split('\t').map(escaped));
    let _ = io::stderr().write_all((parts.join("\t") + "\n").as_bytes());
}

#[derive(Clone, Copy, PartialEq)]
enum Show {
    Now,
    Later,
}

/// The standard error of the first login.
struct Messages {
    lines: Lines<Errors>,
    is_verbose: bool,
    held: String,
    /// The last line that may explain a failure.
    last: String,
    used_key: bool,
}

impl Messages {
    fn new(pipe: Errors, is_verbose: bool) -> Self {
        Messages {
            lines: Lines::of(Some(pipe)),
            is_verbose,
            held: String::new(),
            last: String::new(),
            used_key: false,
        }
    }

    async fn during<T>(&mut self, show: Show, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            () = self.read(show) => work.await,
            result = &mut work => result,
        }
    }

    async fn read(&mut self, show: Show) {
        if show == Show::Now {
            // A banner need not end with a newline.
            self.held += &String::from_utf8_lossy(&std::mem::take(&mut self.lines.partial));
            std::mem::take(&mut self.held).lines().for_each(repeat);
        }
        while let Some(line) = self.lines.next().await {
            let is_method = line.contains(METHOD_TAG);
            if is_method {
                self.used_key |= line.ends_with(r#"using "publickey"."#);
                self.last.clear();
            } else if !TRACE.iter().any(|it| line.starts_with(it)) {
                self.last.clone_from(&line);
            }
            match show {
                // ssh begins a request, such as that to touch a key, with a carriage return.
                _ if line.starts_with('\r') => {
                    std::mem::take(&mut self.held).lines().for_each(repeat);
                    repeat(line.trim_start());
                }
                _ if self.is_verbose => repeat(&line),
                _ if is_method => {}
                // The second login will not repeat that a host key is new.
                Show::Later if !line.starts_with("Warning: Permanently added") => {
                    self.held.extend([&line, "\n"]);
                }
                _ => repeat(&line),
            }
        }
    }
}

/// Returns the offer, or else the last line that is not empty.
async fn find_offer(output: &mut Lines<impl AsyncRead + Unpin>) -> Result<Offer, String> {
    let mut last = String::new();
    while let Some(line) = output.next().await {
        match Offer::parse(&line) {
            Some(offer) => return Ok(offer),
            None if line.is_empty() => {}
            None => last = line,
        }
    }
    Err(last)
}

/// The lines of a pipe, up to [`OUTPUT_MAX`] bytes.
struct Lines<R> {
    reader: BufReader<Take<R>>,
    /// The start of a line, which a cancelled read has left.
    partial: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    fn of(pipe: Option<R>) -> Self {
        Lines {
            reader: BufReader::new(pipe.expect("it is piped").take(OUTPUT_MAX)),
            partial: Vec::new(),
        }
    }

    async fn has_more(&mut self) -> bool {
        self.reader.fill_buf().await.is_ok_and(|it| !it.is_empty())
    }

    async fn next(&mut self) -> Option<String> {
        // A pseudoterminal reports its end as an error.
        let _ = self.reader.read_until(b'\n', &mut self.partial).await;
        let line = Some(std::mem::take(&mut self.partial)).filter(|it| !it.is_empty())?;
        Some(String::from_utf8_lossy(&line).trim_end().to_owned())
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
            find_offer(&mut Lines::of(Some(tokio::io::repeat(b'x'))))
                .await
                .ok(),
            None
        );
    }
}
