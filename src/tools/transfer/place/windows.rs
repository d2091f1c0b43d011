//! The operations on a [`Place`] on Windows, which has no `*at` calls. Instead, a directory cannot
//! be moved or replaced while it has a handle without `FILE_SHARE_DELETE`.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::windows::fs::OpenOptionsExt;
use std::path::Path;
use std::time::SystemTime;

use super::{Access, Place};
use crate::transfer::status::Status;

const FILE_READ_WRITE_ATTRIBUTES: u32 = 0x80 | 0x100;
const FILE_SHARE_READ_WRITE: u32 = 0x1 | 0x2;
const FILE_FLAG_OPEN_REPARSE_POINT: u32 = 0x0020_0000;
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

impl Place {
    /// Calls `act` with the entry's path, while each directory below the inbox is held in place.
    fn at<T>(&self, act: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let (mut path, mut held) = (self.inbox.to_path_buf(), Vec::new());
        for name in self.parent().relative() {
            path.push(name);
            held.push(hold(&path)?);
        }
        act(&self.path())
    }

    pub(crate) fn open(&self, access: Access) -> io::Result<File> {
        let mut options = File::options();
        match access {
            Access::Read => options.read(true),
            Access::Attributes => options.access_mode(FILE_READ_WRITE_ATTRIBUTES),
            Access::Write => options.write(true),
            Access::Create { .. } => options.write(true).create_new(true),
        };
        self.at(|path| {
            options
                .custom_flags(FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT)
                .open(path)
        })
    }

    pub(crate) fn open_directory(&self) -> io::Result<File> {
        let _held = self.at(hold)?;
        self.open(Access::Attributes)
    }

    pub(crate) fn status(&self) -> io::Result<Status> {
        Ok(Status::from(&self.at(Path::symlink_metadata)?))
    }

    /// Returns each name in the directory, and whether it is a directory.
    pub(crate) fn list(&self) -> io::Result<Vec<(OsString, bool)>> {
        let describe = |it: fs::DirEntry| Ok((it.file_name(), it.file_type()?.is_dir()));
        self.at(|path| {
            let _held = hold(path)?;
            path.read_dir()?.map(|it| describe(it?)).collect()
        })
    }

    pub(crate) fn create_directory(&self, _mode: u16) -> io::Result<()> {
        self.at(|path| fs::create_dir(path))
    }

    pub(crate) fn set_directory_mode(&self, _: u16) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn remove_file(&self) -> io::Result<()> {
        self.at(|path| fs::remove_file(path))
    }

    pub(crate) fn rename(&self, to: &Place) -> io::Result<()> {
        self.at(|old| to.at(|new| fs::rename(old, new)))
    }

    /// Gives the file the further name `to`.
    pub(crate) fn hard_link(&self, to: &Place) -> io::Result<()> {
        self.at(|old| to.at(|new| fs::hard_link(old, new)))
    }

    pub(crate) fn create_symlink(&self, _: &OsStr) -> io::Result<()> {
        let why = "a receiver on Windows does not create symbolic links";
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    pub(crate) fn read_link(&self) -> io::Result<OsString> {
        Ok(self.at(Path::read_link)?.into())
    }

    pub(crate) fn set_link_time(&self, _: SystemTime) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Opens a directory that is neither a symbolic link nor a junction.
fn hold(path: &Path) -> io::Result<File> {
    let directory = File::options()
        .read(true)
        .share_mode(FILE_SHARE_READ_WRITE)
        .custom_flags(FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT)
        .open(path)?;
    match directory.metadata()?.is_dir() {
        true => Ok(directory),
        false => Err(io::ErrorKind::NotADirectory.into()),
    }
}
