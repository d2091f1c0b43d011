//! The private directory in which ssh finds the tunnel's socket, and marks that it has logged in.

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use tempfile::TempDir;

const VARIABLE: &str = "AQUEDUCT_SSH_DIRECTORY";
const SOCKET: &str = "tunnel";
const MARKS: &str = "marks";
/// Changes the file [`MARKS`], in sh, csh and fish, and even on a full disk.
pub(super) const MARK: &str =
    r#"echo >>"$AQUEDUCT_SSH_DIRECTORY/marks" || rm -f "$AQUEDUCT_SSH_DIRECTORY/marks""#;

pub(in crate::ssh) struct Directory {
    root: TempDir,
    listener: UnixListener,
    /// The content of [`MARKS`] before ssh starts.
    unmarked: Vec<u8>,
}

impl Directory {
    pub(in crate::ssh) fn create() -> io::Result<Directory> {
        let root = tempfile::Builder::new()
            .prefix("aqueduct-")
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir()?;
        let (listener, unmarked) = (UnixListener::bind(root.path().join(SOCKET))?, b"#".to_vec());
        fs::write(root.path().join(MARKS), &unmarked)?;
        Ok(Directory {
            root,
            listener,
            unmarked,
        })
    }

    pub(super) fn listener(&self) -> io::Result<UnixListener> {
        self.listener.try_clone()
    }

    pub(super) fn pass_to(&self, command: &mut Command) {
        command.env(VARIABLE, self.root.path());
    }

    /// Tries [`MARK`]. The shell must print nothing, since that would be part of ssh's output.
    pub(super) fn can_be_marked_by(&mut self, shell: &OsStr) -> bool {
        let mut command = Command::new(shell);
        self.pass_to(command.args(["-c", MARK]));
        // ssh does not search the PATH for the shell.
        let is_silent =
            fs::metadata(shell).is_ok() && command.output().is_ok_and(|it| it.stdout.is_empty());
        let Ok(marks) = self.marks() else {
            return false;
        };
        std::mem::replace(&mut self.unmarked, marks) != self.unmarked && is_silent
    }

    /// Returns whether it is certain that ssh has not run [`MARK`].
    pub(super) fn is_unmarked(&self) -> bool {
        self.marks().is_ok_and(|it| it == self.unmarked)
    }

    fn marks(&self) -> io::Result<Vec<u8>> {
        fs::read(self.root.path().join(MARKS))
    }
}

/// Connects to the carrier, and gives the socket to ssh, as `ProxyUseFdpass` requires.
pub(super) fn attach() -> io::Result<()> {
    let socket = UnixStream::connect(inherited()?.join(SOCKET))?;
    let (descriptors, byte) = ([socket.as_raw_fd()], [IoSlice::new(&[0])]);
    let rights = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(
        io::stdout().as_raw_fd(),
        &byte,
        &rights,
        MsgFlags::empty(),
        None,
    )?;
    Ok(())
}

/// Removes the directory of a parent that a signal has ended.
pub(super) fn remove_inherited() -> io::Result<()> {
    let root = inherited()?;
    fs::remove_file(root.join(SOCKET))?;
    fs::remove_file(root.join(MARKS))?;
    fs::remove_dir(root)
}

fn inherited() -> io::Result<PathBuf> {
    let root = env::var_os(VARIABLE).map(PathBuf::from);
    root.ok_or_else(|| io::Error::other("this flag is for internal use"))
}
