//! Gives the first login a pseudoterminal as its standard error.
//!
//! ssh asks for the touch of a key only if its standard error is a terminal. It would hold the user's
//! own for as long as the tunnel lasts, and show the remote shell's errors and the loss of its own TCP
//! connection in a session that works. For other prompts and their answers, ssh opens `/dev/tty`.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};
use rustix::io::ioctl_fionbio;
use rustix::pty::{grantpt, ptsname, unlockpt};
use tokio::net::unix::pipe::Receiver;

/// Returns the master and the slave.
pub(super) fn open() -> io::Result<(Receiver, OwnedFd)> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let master = rustix::fs::open("/dev/ptmx", flags, Mode::empty())?;
    grantpt(&master)?;
    unlockpt(&master)?;
    let slave = rustix::fs::open(ptsname(&master, Vec::new())?, flags, Mode::empty())?;
    ioctl_fionbio(&master, true)?;
    Ok((Receiver::from_owned_fd_unchecked(master)?, slave))
}
