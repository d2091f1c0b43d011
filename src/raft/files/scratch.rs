//! [`Scratch`]: a private file that is removed unless it is given its final name.
//!
//! On Linux, it has no name until then, so even a killed process leaves nothing behind. Elsewhere, and
//! on file systems without `O_TMPFILE`, it is named `NAME.RANDOM.part`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::files::durable::sync_name;
use crate::files::private::private_file;

/// A temporary file.
#[derive(Debug)]
pub struct Scratch {
    /// The open file.
    pub file: File,
    /// The name that it has, or gets just before its final one.
    part: PathBuf,
    is_named: bool,
}

impl Scratch {
    /// Creates a file in the directory of `path`.
    pub fn beside(path: &Path) -> io::Result<Self> {
        let mut part = path.as_os_str().to_owned();
        part.push(format!(".{:08x}.part", getrandom::u32().unwrap_or(0)));
        let part = PathBuf::from(part);
        let (file, is_named) = match unnamed::create(&part) {
            Some(file) => (file, false),
            None => (private_file().create_new(true).open(&part)?, true),
        };
        Ok(Scratch {
            file,
            part,
            is_named,
        })
    }

    /// Replaces `path` with this file, durably.
    pub(crate) fn persist(mut self, path: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        if !self.is_named {
            // A link cannot replace a file.
            unnamed::link(&self.file, &self.part)?;
            self.is_named = true;
            // Not every file system stores the new link count with the directory.
            self.file.sync_all()?;
        }
        fs::rename(&self.part, path)?;
        self.is_named = false;
        sync_name(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.is_named {
            let _ = fs::remove_file(&self.part);
        }
    }
}

#[cfg(target_os = "linux")]
mod unnamed {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;
    use std::path::{Path, PathBuf};

    use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};

    /// Creates a file that can later be linked as `path`.
    pub(crate) fn create(path: &Path) -> Option<File> {
        let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = open(
            parent.unwrap_or(Path::new(".")),
            flags,
            Mode::RUSR | Mode::WUSR,
        );
        Some(File::from(file.ok()?)).filter(|it| in_proc(it).exists())
    }

    pub(crate) fn link(file: &File, path: &Path) -> io::Result<()> {
        Ok(linkat(
            CWD,
            in_proc(file),
            CWD,
            path,
            AtFlags::SYMLINK_FOLLOW,
        )?)
    }

    fn in_proc(file: &File) -> PathBuf {
        format!("/proc/self/fd/{}", file.as_raw_fd()).into()
    }
}

#[cfg(not(target_os = "linux"))]
mod unnamed {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    pub(crate) fn create(_: &Path) -> Option<File> {
        None
    }

    pub(crate) fn link(_: &File, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
