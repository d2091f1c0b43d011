//! Lists the files and directories to send, before a connection is opened.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use super::failure::Failure;
use super::name;
use super::part::open_regular;
use super::protocol::{self, Attributes, PATH_MAX, Problem};
use super::report::escaped;

/// A file that can be sent.
pub(crate) struct Source {
    pub(super) path: PathBuf,
    /// The name in the `Offer` frame. The receiver decides whether its system allows the name.
    pub(super) name: Vec<u8>,
    /// The file's path at the receiver, escaped for printing.
    pub(super) shown: String,
    pub(super) size: u64,
    pub(super) attributes: Attributes,
}

pub(crate) enum Entry {
    File(Source),
    /// The directory of the files that follow, with its path components joined by `/`.
    Directory(Vec<u8>),
}

/// Everything to send, in order.
#[derive(Default)]
pub(crate) struct Sources {
    pub(super) entries: Vec<Entry>,
    /// Symbolic links and special files that were found inside the directories and are not sent.
    pub(crate) skipped: Vec<PathBuf>,
}

impl Sources {
    /// Lists regular files.
    ///
    /// # Errors
    ///
    /// Returns `Source` if a file cannot be read, and `SourceName` if its name cannot be sent or is
    /// a duplicate.
    pub(crate) fn files(paths: &[PathBuf]) -> Result<Self, Failure> {
        let open = |path: &PathBuf| Source::open(path, &[]).map(Entry::File);
        let entries = paths.iter().map(open).collect::<Result<_, _>>()?;
        check_distinct(paths)?;
        Ok(Sources {
            entries,
            skipped: Vec::new(),
        })
    }

    /// Lists regular files, and directories with their contents.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Sources::files`].
    pub(crate) fn trees(paths: &[PathBuf]) -> Result<Self, Failure> {
        let (directories, files): (Vec<_>, Vec<_>) =
            paths.iter().cloned().partition(|it| it.is_dir());
        let mut sources = Sources::files(&files)?;
        // `.` and `..` are sent under their real names.
        let named = |path: PathBuf| match path.file_name() {
            Some(_) => Ok(path),
            None => path.canonicalize().map_err(unreadable(&path)),
        };
        let directories: Vec<_> = directories
            .into_iter()
            .map(named)
            .collect::<Result<_, _>>()?;
        check_distinct(&[&files[..], &directories].concat())?;
        let mut left = Vec::from_iter(directories.into_iter().rev().map(|path| (path, Vec::new())));
        while let Some((path, parent)) = left.pop() {
            let sent = join(&parent, wire_name(&path)?);
            let below = sources.add_directory(&path, &sent)?;
            left.extend(below.into_iter().rev().map(|path| (path, sent.clone())));
        }
        Ok(sources)
    }

    /// Adds a directory and its files, and returns its subdirectories.
    fn add_directory(&mut self, path: &Path, sent: &[u8]) -> Result<Vec<PathBuf>, Failure> {
        if sent.len() > PATH_MAX {
            return Err(bad_name(path, "its path is longer than 4,096 bytes"));
        }
        self.entries.push(Entry::Directory(sent.to_vec()));
        let describe =
            |entry: io::Result<fs::DirEntry>| entry.and_then(|it| Ok((it.path(), it.file_type()?)));
        let listed = fs::read_dir(path).and_then(|entries| entries.map(describe).collect());
        let mut children: Vec<_> = listed.map_err(unreadable(path))?;
        children.sort_by(|one, other| one.0.cmp(&other.0));
        let mut below = Vec::new();
        for (child, kind) in children {
            if kind.is_file() {
                self.entries.push(Entry::File(Source::open(&child, sent)?));
            } else if kind.is_dir() {
                below.push(child);
            } else {
                self.skipped.push(child);
            }
        }
        Ok(below)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Source> {
        self.entries.iter().filter_map(|entry| match entry {
            Entry::File(source) => Some(source),
            Entry::Directory(_) => None,
        })
    }
}

impl Source {
    fn open(path: &Path, directory: &[u8]) -> Result<Source, Failure> {
        let metadata = open_regular(path)
            .and_then(|file| file.metadata())
            .map_err(unreadable(path))?;
        let name = wire_name(path)?;
        Ok(Source {
            path: path.to_owned(),
            name: name.to_vec(),
            shown: escaped(join(directory, name)),
            size: metadata.len(),
            attributes: attributes(&metadata),
        })
    }

    /// A receiver of release 0.1.0 rejects an unsupported file name with a generic protocol error.
    /// This replaces that error with one that names the cause, and returns other failures
    /// unchanged.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        match failure {
            Failure::AtPeer {
                problem: Problem::Protocol,
                ..
            } if !protocol::is_legacy_name(&self.name) => bad_name(
                &self.path,
                "the receiver's version accepts only UTF-8 names of up to 250 bytes",
            ),
            failure => failure,
        }
    }
}

#[cfg(unix)]
fn attributes(metadata: &Metadata) -> Attributes {
    let mode = std::os::unix::fs::MetadataExt::mode(metadata);
    Attributes {
        is_executable: mode & 0o100 != 0,
        is_private: mode & 0o077 == 0,
        may_exist: false,
    }
}

#[cfg(not(unix))]
fn attributes(_: &Metadata) -> Attributes {
    Attributes::default()
}

fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    match directory {
        [] => name.to_vec(),
        _ => [directory, b"/", name].concat(),
    }
}

fn wire_name(path: &Path) -> Result<&[u8], Failure> {
    let name = path
        .file_name()
        .ok_or("it has no name")
        .and_then(name::to_wire);
    name.map_err(|problem| bad_name(path, problem))
}

fn check_distinct(paths: &[PathBuf]) -> Result<(), Failure> {
    let mut names = BTreeSet::new();
    match paths.iter().find(|path| !names.insert(path.file_name())) {
        Some(path) => Err(bad_name(path, "another file of the same name is sent too")),
        None => Ok(()),
    }
}

fn bad_name(path: &Path, problem: &'static str) -> Failure {
    Failure::SourceName {
        path: path.to_owned(),
        problem,
    }
}

pub(super) fn unreadable(path: &Path) -> impl Fn(io::Error) -> Failure {
    |source| Failure::Source {
        path: path.to_owned(),
        source,
    }
}
