//! Starts a second copy of this program as the server.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Stdio, exit};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::placement::Placement;

/// A server process, which is killed on drop.
pub struct Peer {
    child: Running,
    address: SocketAddr,
}

impl Peer {
    /// Starts this program with `--peer ROLE`, and waits until it prints its address.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot be started or does not print an address.
    pub fn start(placement: Placement, role: &str) -> io::Result<Peer> {
        let child = placement
            .server(&std::env::current_exe()?)
            .args(["--peer", role])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut child = Running(child);
        let line = child.first_line(Duration::from_secs(30))?;
        let address = line.trim().parse().map_err(|_| {
            io::Error::other(format!(
                "the server {role} did not say where it listens: {line:?}"
            ))
        })?;
        Ok(Peer { child, address })
    }

    /// Returns the role that [`Peer::start`] has given this process, or `None` in the client.
    pub fn role() -> Option<String> {
        std::env::args().skip_while(|it| it != "--peer").nth(1)
    }

    /// Stops the server's process while `wait` runs.
    ///
    /// # Errors
    ///
    /// Fails if the process is gone, and on systems other than Linux.
    pub fn suspend_during(&self, wait: impl FnOnce()) -> io::Result<()> {
        suspend_during(&self.child.0, wait)
    }

    /// Returns the address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(target_os = "linux")]
fn suspend_during(child: &Child, wait: impl FnOnce()) -> io::Result<()> {
    use nix::sys::signal::{Signal, kill};

    let pid = nix::unistd::Pid::from_raw(child.id().try_into().map_err(io::Error::other)?);
    kill(pid, Signal::SIGSTOP)?;
    wait();
    Ok(kill(pid, Signal::SIGCONT)?)
}

#[cfg(not(target_os = "linux"))]
fn suspend_during(_: &Child, _: impl FnOnce()) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// A child process, which is killed on drop.
pub struct Running(pub Child);

impl Running {
    /// Returns the first line of the child's piped standard output, or fails after `timeout`.
    pub fn first_line(&mut self, timeout: Duration) -> io::Result<String> {
        let Some(output) = self.0.stdout.take() else {
            return Err(io::Error::other("the process has no output"));
        };
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            let mut output = BufReader::new(output);
            let mut line = String::new();
            let read = output.read_line(&mut line).map(|_| line);
            // The thread that waits for the first line may have timed out, so ignore a failed send.
            // Keep reading, so that a full pipe cannot block the child.
            let _ = sender.send(read);
            let _ = output.read_to_end(&mut Vec::new());
        });
        match receiver.recv_timeout(timeout) {
            Ok(line) => match line? {
                line if line.is_empty() => Err(io::Error::other("it ended with an error")),
                line => Ok(line),
            },
            Err(_) => Err(io::Error::other(format!(
                "no end within {} s",
                timeout.as_secs()
            ))),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Ignore errors, because the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Prints the server's address, and makes this process exit when its client does.
///
/// # Errors
///
/// Fails if standard output cannot be flushed.
pub fn announce(address: SocketAddr) -> io::Result<()> {
    println!("{address}");
    io::stdout().flush()?;
    thread::spawn(|| {
        // The client holds the other end of stdin, so this read returns when the client exits.
        let _ = io::stdin().read(&mut [0]);
        exit(0);
    });
    Ok(())
}
