//! Asks the receiver about whole batches of the walk, and queues only the entries that it may lack.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::super::digest::Hasher;
use super::super::failure::Failure;
use super::super::protocol::{BATCH_MAX, Batch, OPEN_MAX, Verdict};
use super::super::queue::Queue;
use super::super::reading::Reading;
use super::super::report::Arrival;
use super::super::source::{Source, Type};
use super::super::status::Status;
use super::super::summary::Summary;
use super::super::wire::UNCONFIRMED_MAX;

pub(super) struct Batches {
    /// The entries that come before the rest of the walk.
    ahead: VecDeque<Source>,
    is_walked: bool,
    /// The batches that await a verdict, each with its number of entries and its tree.
    asked: VecDeque<(Vec<Member>, usize, Vec<u8>)>,
    asked_entries: usize,
    /// The trees of which the receiver had nothing.
    new_roots: BTreeSet<Vec<u8>>,
    /// The unchanged directories of an archive. One must be offered after all if an entry in it is,
    /// because storing that needs write access and changes the directory's time.
    unchanged: BTreeMap<Vec<u8>, Source>,
}

struct Member {
    source: Source,
    summarized: Summarized,
}

enum Summarized {
    No,
    File(Arrival),
    Other,
}

impl Batches {
    pub(super) fn new(queue: &mut Queue<'_>) -> Self {
        Batches {
            ahead: queue.detach_walk(),
            is_walked: false,
            asked: VecDeque::new(),
            asked_entries: 0,
            new_roots: BTreeSet::new(),
            unchanged: BTreeMap::new(),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.asked.is_empty()
    }

    pub(super) fn is_walked(&self) -> bool {
        self.is_walked
    }

    /// Reads the next batch. Returns `None` if none is due.
    pub(super) fn next(&mut self, queue: &mut Queue<'_>, buffer: &mut [u8]) -> Option<Batch> {
        let (is_archive, mut members) = (queue.sources.options.archive, Vec::new());
        let mut summary = Summary::new(is_archive);
        while members.len() < BATCH_MAX
            && queue.len() < OPEN_MAX
            && self.asked_entries + BATCH_MAX <= UNCONFIRMED_MAX
        {
            let Some(source) = self.ahead.pop_front().or_else(|| queue.walk()) else {
                self.is_walked = true;
                break;
            };
            let is_root = source.directory.is_empty();
            if is_root && !members.is_empty() {
                self.ahead.push_front(source);
                break;
            } else if is_root && source.kind != Type::Directory
                || self.new_roots.contains(source.root())
            {
                self.release(queue, source);
            } else {
                // An entry that fails here is offered by itself, which reports the failure.
                let summarized = add(&mut summary, &source, buffer).unwrap_or(Summarized::No);
                members.push(Member { source, summarized });
            }
        }
        let last = &members.last()?.source;
        let batch = Batch {
            last: last.destination(),
            is_directory: last.kind == Type::Directory,
            is_archive,
            count: u16::try_from(summary.len()).expect("BATCH_MAX fits"),
            digests: summary.digests(),
        };
        let (len, root) = (members.len(), last.root().to_vec());
        self.asked_entries += len;
        self.asked.push_back((members, len, root));
        Some(batch)
    }

    /// Applies the verdict on the oldest batch, and returns the files that it confirms.
    pub(super) fn take(
        &mut self,
        queue: &mut Queue<'_>,
        verdict: Verdict,
    ) -> Result<Vec<Arrival>, Failure> {
        let oldest = self.asked.pop_front();
        let (mut members, len, root) = oldest.ok_or(Failure::Protocol("it answered no batch"))?;
        self.asked_entries -= len;
        if verdict == Verdict::New {
            // The rest of the tree is queued without asking, and must not overtake these entries.
            let later = self.asked.iter_mut().take_while(|it| it.2 == root);
            later.for_each(|it| members.append(&mut it.0));
            self.new_roots.insert(root);
        }
        let mut files = Vec::new();
        for Member { source, summarized } in members {
            match (verdict, summarized) {
                (Verdict::Same, Summarized::File(arrival)) => files.push(arrival),
                (Verdict::Same, Summarized::Other) => {
                    if source.kind == Type::Directory && queue.sources.options.archive {
                        self.unchanged.insert(source.destination(), source);
                    }
                }
                _ => self.release(queue, source),
            }
        }
        Ok(files)
    }

    fn release(&mut self, queue: &mut Queue<'_>, mut source: Source) {
        if let Some(parent) = self.unchanged.remove(&source.directory) {
            queue.push(parent);
        }
        source.is_new = self.new_roots.contains(source.root());
        queue.push(source);
    }
}

fn add(summary: &mut Summary, source: &Source, buffer: &mut [u8]) -> Option<Summarized> {
    let path = source.destination();
    if source.kind != Type::File {
        let status = source.metadata().ok().as_ref().map(Status::from);
        let status = status.filter(|it| !it.is_file() && summary.includes(it))?;
        let read_link = || Ok(source.path.read_link()?.into());
        summary.add_other(&path, &status, read_link).ok()?;
        return Some(Summarized::Other);
    }
    let mut reading = Reading::open(source)
        .ok()
        .filter(|it| summary.includes(&Status::from(&it.metadata)))?;
    let (metadata, mut hasher) = (reading.metadata.clone(), Hasher::default());
    let content = &mut buffer[..metadata.len() as usize];
    reading.fill(content).ok()?;
    hasher.update(content);
    reading.finish(buffer, false).ok()?;
    let digest = hasher.digest();
    summary.add(&path, &Status::from(&metadata), digest);
    Some(Summarized::File(Arrival {
        path,
        size: metadata.len(),
        moved: 0,
        digest,
        elapsed: Duration::ZERO,
    }))
}
