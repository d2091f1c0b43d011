//! The private directory in which ssh finds the tunnel's socket, and marks that it has logged in.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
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

    /// Tries [`MARK`]. The shell must neither read nor print, since it gets ssh's input and output.
    pub(super) fn can_be_marked_by(&mut self, shell: &OsStr) -> bool {
        // bash chooses its startup files by whether its input is a socket, as that of a proxy is.
        let inputs: [io::Result<(OwnedFd, OwnedFd)>; 2] = [
            io::pipe().map(|(reader, writer)| (reader.into(), writer.into())),
            UnixStream::pair().map(|(reader, writer)| (reader.into(), writer.into())),
        ];
        // ssh does not search the PATH for the shell.
        fs::metadata(shell).is_ok()
            && inputs.into_iter().all(|input| {
                input
                    .and_then(|it| self.try_mark(shell, it))
                    .unwrap_or(false)
            })
    }

    fn try_mark(
        &mut self,
        shell: &OsStr,
        (reader, writer): (OwnedFd, OwnedFd),
    ) -> io::Result<bool> {
        File::from(writer).write_all(b"\n")?;
        let mut command = Command::new(shell);
        self.pass_to(command.args(["-c", MARK]).stdin(reader.try_clone()?));
        let is_silent = command.output()?.stdout.is_empty();
        let marks = self.marks()?;
        let has_marked = std::mem::replace(&mut self.unmarked, marks) != self.unmarked;
        Ok(has_marked && is_silent && File::from(reader).read(&mut [0])? == 1)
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
    let socket = crate::ssh::master::mark_parent()?;
    socket.connect(&socket2::SockAddr::unix(inherited()?.join(SOCKET))?)?;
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
    remove(&inherited()?)
}

fn remove(root: &Path) -> io::Result<()> {
    // The signal may have arrived while the parent was removing them.
    for name in [SOCKET, MARKS] {
        let _ = fs::remove_file(root.join(name));
    }
    fs::remove_dir(root)
}

fn inherited() -> io::Result<PathBuf> {
    let root = env::var_os(VARIABLE).map(PathBuf::from);
    root.ok_or_else(|| io::Error::other("this flag is for internal use"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_removed_directory_is_removed() {
        for gone in [&[][..], &[SOCKET], &[MARKS], &[SOCKET, MARKS]] {
            let directory = Directory::create().unwrap();
            let root = directory.root.path();
            for name in gone {
                fs::remove_file(root.join(name)).unwrap();
            }
            remove(root).unwrap();
            assert!(!root.exists(), "{gone:?}");
        }
    }
}
