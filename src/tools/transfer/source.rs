//! Walks the paths to send, and holds one directory listing at a time.

use std::collections::{BTreeSet, VecDeque};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::failure::Failure;
use super::name::{self, join};
use super::protocol::PATH_MAX;
use super::report::Stopwatch;
use super::status::Status;

/// The path that stands for standard input.
pub const STDIN: &str = "-";

/// How to send the entries.
#[derive(Clone, Copy, Default)]
pub struct Options {
    pub resume: bool,
    /// An identical file at the receiver counts as sent.
    pub may_exist: bool,
    /// Keep modes, times, links and holes.
    pub archive: bool,
}

/// Selects an entry by its path at the receiver, its local path, and whether it is a directory.
pub type Filter = Box<dyn Fn(&[u8], &Path, bool) -> bool>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    File,
    Stdin,
    Directory,
    /// A directory whose entries have all been sent.
    DirectoryEnd,
    Symlink,
}

/// An entry to send.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) kind: Type,
    pub(super) path: PathBuf,
    /// The directory in which the entry was listed, unless the user has named the entry.
    listed_in: Option<Arc<Metadata>>,
    /// The directory at the receiver, with its components joined by `/`.
    pub(super) directory: Vec<u8>,
    /// The receiver decides whether its system allows the name.
    pub(super) name: Vec<u8>,
    /// How often the file has changed before it was completely read.
    pub(super) changes: u8,
    /// Whether the receiver is known to have no part of it.
    pub(super) is_new: bool,
}

impl Source {
    /// Returns the path at the receiver.
    pub(super) fn destination(&self) -> Vec<u8> {
        join(&self.directory, &self.name)
    }

    /// Returns the first component of the path at the receiver.
    pub(super) fn root(&self) -> &[u8] {
        let first = self.directory.split(|it| *it == b'/').next();
        first.filter(|it| !it.is_empty()).unwrap_or(&self.name)
    }

    /// Follows a symbolic link only if the user has named it. So it fails if the path no longer
    /// leads through the directory that was listed.
    pub(super) fn metadata(&self) -> Result<Metadata, Failure> {
        let failed = unreadable(&self.path);
        let (Some(listed), Some(parent)) = (&self.listed_in, self.path.parent()) else {
            return self.path.metadata().map_err(failed);
        };
        let found = self.path.symlink_metadata().map_err(&failed)?;
        let parent = Status::from(&parent.metadata().map_err(failed)?);
        match parent.is_same_file(&Status::from(&**listed)) {
            true => Ok(found),
            false => Err(Failure::Changed(self.path.clone())),
        }
    }
}

/// The paths to send.
pub struct Sources {
    /// Files come before directories.
    roots: Vec<Source>,
    /// The paths whose name an earlier one has.
    duplicates: Vec<PathBuf>,
    excluded: Vec<Source>,
    is_excluded: Filter,
    is_growing: Filter,
    pub(super) options: Options,
}

impl Sources {
    /// Selects regular files.
    ///
    /// # Errors
    ///
    /// Returns `SourceName` if two paths have the same name.
    pub fn files(paths: &[PathBuf], resume: bool) -> Result<Self, Failure> {
        let roots = paths.iter().map(|it| root(Type::File, it, it.file_name()));
        let options = Options {
            resume,
            ..Options::default()
        };
        let sources = Sources::new(roots.collect(), options, Box::new(|_, _, _| false));
        match sources.duplicates.first() {
            Some(path) => Err(duplicate(path)),
            None => Ok(sources),
        }
    }

    /// Selects regular files, directories with their contents, and [`STDIN`] as `stdin_name`.
    pub fn trees(
        paths: &[PathBuf],
        stdin_name: &OsStr,
        options: Options,
        is_excluded: Filter,
    ) -> Self {
        let mut roots = Vec::from_iter(paths.iter().map(|path| {
            if path.as_os_str() == STDIN {
                root(Type::Stdin, path, Some(stdin_name))
            } else if path.is_dir() {
                // `.` and `..` are sent under their real names.
                let real = path.canonicalize().unwrap_or_default();
                root(Type::Directory, path, path.file_name().or(real.file_name()))
            } else {
                root(Type::File, path, path.file_name())
            }
        }));
        roots.sort_by_key(|it| it.kind == Type::Directory);
        Sources::new(roots, options, is_excluded)
    }

    fn new(roots: Vec<Source>, options: Options, is_excluded: Filter) -> Self {
        let (roots, excluded): (Vec<_>, _) = roots.into_iter().partition(|it| {
            it.kind == Type::Stdin || !is_excluded(&it.name, &it.path, it.kind == Type::Directory)
        });
        let mut names = BTreeSet::new();
        let (roots, others): (_, Vec<_>) =
            (roots.into_iter()).partition(|it| names.insert(it.name.clone()));
        Sources {
            roots,
            duplicates: others.into_iter().map(|it| it.path).collect(),
            excluded,
            is_excluded,
            is_growing: Box::new(|_, _, _| false),
            options,
        }
    }

    /// Returns the paths that the user has both named and excluded.
    pub fn excluded(&self) -> impl Iterator<Item = &Path> {
        self.excluded.iter().map(|it| &*it.path)
    }

    /// Selects the files, and the directories of files, of which a prefix is wanted if they grow.
    pub fn with_growing(self, is_growing: Filter) -> Self {
        Sources { is_growing, ..self }
    }

    /// Returns whether a prefix of `file` is wanted. Only the user can know that, because many
    /// formats overwrite an index as they grow, or are useless until they are complete.
    pub(super) fn may_grow(&self, file: &Source) -> bool {
        let path = file.destination();
        let slashes = (0..path.len()).rev().filter(|at| path[*at] == b'/');
        let mut parents = slashes.zip(file.path.ancestors().skip(1));
        (self.is_growing)(&path, &file.path, false)
            || parents.any(|(at, local)| (self.is_growing)(&path[..at], local, true))
    }

    /// Returns the total size of the files.
    pub(super) fn size(&self) -> u64 {
        let files = self.walk().flatten().filter(|it| it.kind == Type::File);
        files
            .flat_map(|it| it.metadata())
            .map(|it| it.len())
            .fold(0, u64::saturating_add)
    }

    pub(super) fn walk(&self) -> Walk<'_> {
        Walk {
            sources: self,
            left: self.roots.iter().rev().cloned().collect(),
            duplicates: self.duplicates.iter(),
            listed: VecDeque::new(),
            parent: None,
            parent_metadata: None,
            watch: Stopwatch::start(),
        }
    }
}

fn root(kind: Type, path: &Path, name: Option<&OsStr>) -> Source {
    Source {
        kind,
        path: path.to_owned(),
        listed_in: None,
        directory: Vec::new(),
        name: name.unwrap_or_default().as_encoded_bytes().to_vec(),
        changes: 0,
        is_new: false,
    }
}

/// Yields each directory, then its files, then its subdirectories.
pub(super) struct Walk<'s> {
    sources: &'s Sources,
    /// The roots and directories that are still to be visited, the next one last.
    left: Vec<Source>,
    duplicates: std::slice::Iter<'s, PathBuf>,
    /// The entries of `parent` that are not directories, and are still to be visited.
    listed: VecDeque<(Box<OsStr>, fs::FileType)>,
    /// The path and the destination of the current directory.
    parent: Option<(PathBuf, Vec<u8>)>,
    parent_metadata: Option<Arc<Metadata>>,
    watch: Stopwatch,
}

impl Walk<'_> {
    fn child(&self, kind: Type, name: &OsStr) -> Source {
        let (path, directory) = self.parent.clone().unwrap_or_default();
        Source {
            listed_in: self.parent_metadata.clone(),
            directory,
            ..root(kind, &path.join(name), Some(name))
        }
    }

    /// Returns whether a directory has appeared during the walk under the name of a root. If the
    /// receiver's directory is inside a sent one, the walk would otherwise follow its own copies.
    fn is_own_copy(&self, source: &Source, metadata: &Metadata) -> bool {
        let age = || created(&source.path, metadata)?.elapsed().ok();
        !source.directory.is_empty()
            && self.sources.roots.iter().any(|it| it.name == source.name)
            && age().is_some_and(|it| it < self.watch.elapsed())
    }

    fn list(&mut self, source: &Source) -> Result<(), Failure> {
        let (metadata, directory) = (source.metadata()?, source.destination());
        if directory.len() > PATH_MAX {
            return Err(bad_name(
                &source.path,
                "its path is longer than 4,096 bytes",
            ));
        }
        if !metadata.is_dir() {
            return Err(Failure::Changed(source.path.clone()));
        }
        if self.is_own_copy(source, &metadata) {
            let (path, what) = (
                source.path.clone(),
                "which seems to be this transfer's own copy",
            );
            return Err(Failure::Skipped { path, what });
        }
        let describe = |entry: io::Result<fs::DirEntry>| {
            entry.and_then(|it| Ok((it.file_name().into_boxed_os_str(), it.file_type()?)))
        };
        let listed = fs::read_dir(&source.path).and_then(|it| it.map(describe).collect());
        let mut children: Vec<_> = listed.map_err(unreadable(&source.path))?;
        children.retain(|(name, kind)| {
            let destination = join(&directory, name.as_encoded_bytes());
            !(self.sources.is_excluded)(&destination, &source.path.join(&**name), kind.is_dir())
        });
        children.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        self.parent = Some((source.path.clone(), directory));
        self.parent_metadata = Some(Arc::new(metadata));
        for (name, _) in children.iter().rev().filter(|it| it.1.is_dir()) {
            self.left.push(self.child(Type::Directory, name));
        }
        children.retain(|it| !it.1.is_dir());
        self.listed = children.into();
        Ok(())
    }

    fn check(&mut self, source: Source) -> Result<Source, Failure> {
        let name = name::to_os_string(&source.name).ok_or("its name is not UTF-8");
        let checked = name.and_then(|name| match name::to_wire(&name)? {
            [] => Err("it has no name"),
            _ => Ok(()),
        });
        checked.map_err(|problem| bad_name(&source.path, problem))?;
        if source.kind == Type::Directory {
            self.list(&source)?;
        }
        Ok(source)
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<Source, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(path) = self.duplicates.next() {
            return Some(Err(duplicate(path)));
        }
        let source = match self.listed.pop_front() {
            None => self.left.pop()?,
            Some((name, kind)) if kind.is_file() => self.child(Type::File, &name),
            Some((name, kind)) if kind.is_symlink() && self.sources.options.archive => {
                self.child(Type::Symlink, &name)
            }
            Some((name, kind)) => {
                let what = match kind.is_symlink() {
                    true => "a symbolic link; --archive sends it",
                    false => "a special file",
                };
                let path = self.child(Type::File, &name).path;
                return Some(Err(Failure::Skipped { path, what }));
            }
        };
        Some(self.check(source))
    }
}

fn duplicate(path: &Path) -> Failure {
    bad_name(path, "another file of the same name is sent too")
}

#[cfg(not(target_env = "musl"))]
fn created(_: &Path, metadata: &Metadata) -> Option<std::time::SystemTime> {
    metadata.created().ok()
}

/// With musl, `std` does not ask the kernel for this time.
#[cfg(target_env = "musl")]
fn created(path: &Path, _: &Metadata) -> Option<std::time::SystemTime> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let time = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(found.stx_btime)?;
    let since = std::time::Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec);
    std::time::UNIX_EPOCH.checked_add(since)
}

pub(super) fn bad_name(path: &Path, problem: &'static str) -> Failure {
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
