//! Walks a tree in the inbox, and compares it with the sender's batches.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::time::Duration;

use super::commit::sync_directories;
use super::name::{FileName, join};
use super::part::Candidate;
use super::place::Place;
use super::protocol::{Batch, Verdict};
use super::report::Arrival;
use super::summary::Summary;

/// The position in the tree of the latest batch. It follows no symbolic link.
#[derive(Default)]
pub(super) struct Comparer {
    root: Vec<u8>,
    /// The entries that are listed but not visited, the next one last.
    left: Vec<Listed>,
}

struct Listed {
    path: Vec<u8>,
    local: Place,
    is_directory: bool,
}

impl Comparer {
    /// Compares the entries after the previous batch, up to the last one of `batch`. Also returns
    /// their files, if they are the same.
    pub(super) fn compare(&mut self, inbox: &Place, batch: &Batch) -> (Verdict, Vec<Arrival>) {
        let root = batch
            .last
            .split(|it| *it == b'/')
            .next()
            .unwrap_or_default();
        if root != self.root {
            (self.root, self.left) = (root.to_vec(), Vec::new());
            let Ok(name) = FileName::parse(root) else {
                return (Verdict::Different, Vec::new());
            };
            let local = inbox.child(name.as_os_str());
            match local.status() {
                Ok(found) if found.is_dir() => {
                    let (path, is_directory) = (root.to_vec(), true);
                    self.left.push(Listed {
                        path,
                        local,
                        is_directory,
                    });
                }
                Err(it) if it.kind() == ErrorKind::NotFound => return (Verdict::New, Vec::new()),
                _ => {}
            }
        }
        let (mut summary, mut files) = (Summary::new(batch.is_archive), Vec::new());
        let (mut is_possible, mut directories) = (true, BTreeSet::new());
        while let Some(entry) = self.next_in(batch) {
            is_possible = is_possible
                && add(&mut summary, &mut files, &entry).is_some()
                && summary.len() <= batch.count.into();
            directories.extend(is_possible.then(|| entry.local.parent()));
            // What cannot be listed is missing from the summary, and is then offered by itself.
            if entry.is_directory {
                let _ = self.list(&entry);
            }
        }
        let is_same = is_possible && batch.digests.contains(&summary.digests()[0]);
        // The verdict confirms the entries, so their names must be durable.
        match is_same && sync_directories(directories) {
            true => (Verdict::Same, files),
            false => (Verdict::Different, Vec::new()),
        }
    }

    fn next_in(&mut self, batch: &Batch) -> Option<Listed> {
        let next = self.left.last()?;
        let is_in = order(&next.path, next.is_directory).le(order(&batch.last, batch.is_directory));
        is_in.then(|| self.left.pop())?
    }

    fn list(&mut self, directory: &Listed) -> io::Result<()> {
        let mut children = Vec::new();
        for (name, is_directory) in directory.local.list()? {
            children.push(Listed {
                path: join(&directory.path, name.as_encoded_bytes()),
                local: directory.local.child(name),
                is_directory,
            });
        }
        children.sort_unstable_by(|a, b| (b.is_directory, &b.path).cmp(&(a.is_directory, &a.path)));
        self.left.append(&mut children);
        Ok(())
    }
}

/// Returns a key that sorts entries in the order of the walk.
fn order(path: &[u8], is_directory: bool) -> impl Iterator<Item = (bool, &[u8])> {
    let names = path.split_inclusive(|it| *it == b'/');
    names.map(move |it| {
        it.strip_suffix(b"/")
            .map_or((is_directory, it), |name| (true, name))
    })
}

/// Returns `None` if the entry cannot be read.
fn add(summary: &mut Summary, files: &mut Vec<Arrival>, entry: &Listed) -> Option<()> {
    let status = entry.local.status().ok()?;
    if !summary.includes(&status) {
        return Some(());
    } else if !status.is_file() {
        return summary
            .add_other(&entry.path, &status, || entry.local.read_link())
            .ok();
    }
    let digest = Candidate::hash(&entry.local, status)?.digest();
    summary.add(&entry.path, &status, digest);
    files.push(Arrival {
        path: entry.path.clone(),
        size: status.len,
        moved: 0,
        digest,
        elapsed: Duration::ZERO,
    });
    Some(())
}
