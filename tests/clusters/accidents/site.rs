//! [`Site`]: some hosts, their network, and every directory that they have had.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::{fs, io};

use aqueduct_testkit::relay::{Cuts, Impairments, Relay};
use tempfile::TempDir;

use super::faults::{Fault, Faults};
use super::process::{Advice, Journal, Node, Process, Published, Settings, Status};
use super::steps::{Layout, Original};

pub(super) struct Site<N: Node> {
    pub(super) journal: Journal,
    /// How many directories with data were destroyed in this round.
    pub(super) destroyed: usize,
    /// Whether directories have accidents in this round.
    pub(super) may_lose_data: bool,
    pub(super) faults: Faults,
    hosts: BTreeMap<u64, Host<N>>,
    /// The directories that the operator can find.
    directories: Vec<Directory>,
    names: u64,
    root: TempDir,
}

struct Host<N: Node> {
    settings: Settings,
    process: Option<Process>,
    published: Published<N>,
    /// The copies of its directory, one for each outage.
    copies: Vec<(Files, u64)>,
    _relay: Relay,
}

struct Directory {
    path: PathBuf,
    owner: u64,
    origin: Origin,
    /// It is known to have all writes below this [mark](super::clients::MARK).
    mark: Arc<AtomicU64>,
}

/// What a directory held at the start of this round, or when it was created during the round.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Origin {
    Current,
    Empty,
    Copy { round: usize, mark: u64 },
}

type Files = BTreeMap<PathBuf, Vec<u8>>;

impl<N: Node> Site<N> {
    pub(super) fn new(layout: Layout, journal: Journal) -> Self {
        let (cuts, address) = (Cuts::default(), addresses());
        let relay = |id| Relay::spawn(address(id), Impairments::default(), cuts.clone()).unwrap();
        let ids = 1..=layout.hosts;
        let relays = Vec::from_iter(ids.clone().map(|id| (id, relay(id))));
        let members = relays.iter().map(|(id, it)| (*id, it.local_addr()));
        let members = BTreeMap::from_iter(members.map(|(id, it)| (id, it.to_string())));
        let hosts = relays.into_iter().map(|(id, _relay)| {
            let settings = Settings {
                id,
                directory: PathBuf::new(),
                listen: address(id),
                members: members.clone(),
                control: address(99),
                snapshot_after: layout.snapshot_after,
                lease: layout.lease,
                recover: None,
                accept_loss: None,
            };
            let host = Host {
                settings,
                process: None,
                published: Published::<N>::new(None),
                copies: Vec::new(),
                _relay,
            };
            (id, host)
        });
        let mut site = Site {
            journal,
            destroyed: 0,
            may_lose_data: false,
            hosts: hosts.collect(),
            faults: Faults::new(ids.clone().map(|id| (id, address(id))), cuts),
            directories: Vec::new(),
            names: 0,
            root: tempfile::tempdir().unwrap(),
        };
        for id in ids {
            site.mount_new(id, Origin::Empty, 0);
        }
        site
    }

    pub(super) fn ids(&self) -> RangeInclusive<u64> {
        1..=self.hosts.len() as u64
    }

    /// Returns a path that is not in use.
    pub(super) fn new_path(&mut self) -> PathBuf {
        self.names += 1;
        self.root.path().join(self.names.to_string())
    }

    pub(super) fn settings(&self, id: u64) -> &Settings {
        &self.hosts[&id].settings
    }

    /// A change takes effect at the node's next [start](Site::start).
    pub(super) fn settings_mut(&mut self, id: u64) -> &mut Settings {
        &mut self.host(id).settings
    }

    pub(super) fn published(&self, id: u64) -> &Published<N> {
        &self.hosts[&id].published
    }

    pub(super) fn status(&self, id: u64) -> Status {
        let process = self.hosts[&id].process.as_ref();
        process.map(Process::status).unwrap_or_default()
    }

    /// Changes the state of a running node, and of no other.
    pub(super) fn set_noise(&self, id: u64, noise: u64) {
        self.hosts[&id].process.as_ref().unwrap().set_noise(noise);
    }

    pub(super) fn advice(&self, id: u64) -> Option<Advice> {
        self.hosts[&id].process.as_ref()?.advice()
    }

    /// Returns whether a node was started, has not refused its directory, and has no fault of its own.
    pub(super) fn is_sound(&self, id: u64) -> bool {
        self.hosts[&id].process.is_some() && self.advice(id).is_none() && self.faults.is_working(id)
    }

    pub(super) fn start(&mut self, id: u64) {
        let (mark, journal) = (self.mounted(id).mark.clone(), self.journal.clone());
        let machine = self.faults.machine(id);
        let host = self.host(id);
        let (settings, published) = (host.settings.clone(), host.published.clone());
        let spawn = || Process::spawn::<N>(settings, machine, published, mark, journal);
        host.process.get_or_insert_with(spawn);
    }

    pub(super) async fn stop(&mut self, id: u64, is_graceful: bool) {
        if let Some(process) = self.host(id).process.take() {
            process.stop(is_graceful).await;
        }
    }

    pub(super) async fn kill(&mut self, id: u64) {
        self.stop(id, false).await;
    }

    pub(super) fn isolate(&self, id: u64) {
        self.faults.begin(id, Fault::Isolated);
    }

    pub(super) fn heal(&self) {
        self.faults.end_all();
    }

    /// Declares the directories in use to be the current ones.
    pub(super) fn begin_round(&mut self, may_lose_data: bool) {
        let used = Vec::from_iter(self.ids().map(|id| self.settings(id).directory.clone()));
        self.directories.retain(|it| used.contains(&it.path));
        (self.directories.iter_mut()).for_each(|it| it.origin = Origin::Current);
        (self.destroyed, self.may_lose_data) = (0, may_lose_data);
    }

    /// Copies the directories in use, as a snapshot of the file system would.
    pub(super) fn copy_directories(&mut self) {
        for id in self.ids() {
            let (mark, path) = (self.mark(id), self.settings(id).directory.clone());
            self.host(id).copies.push((read_atomically(&path), mark));
        }
    }

    pub(super) fn origin(&self, id: u64) -> Origin {
        self.mounted(id).origin
    }

    pub(super) fn mark(&self, id: u64) -> u64 {
        self.mounted(id).mark()
    }

    /// Returns the highest mark of the directories of these nodes, apart from old copies.
    pub(super) fn best_mark(&self, ids: &[u64]) -> u64 {
        let is_old =
            |it: &Directory| matches!(it.origin, Origin::Copy { mark, .. } if mark == it.mark());
        let theirs = self.directories.iter().filter(|it| ids.contains(&it.owner));
        let marks = theirs.filter(|it| !is_old(it)).map(Directory::mark);
        marks.max().unwrap_or(0)
    }

    pub(super) async fn wipe(&mut self, id: u64, original: Original) {
        self.unmount(id, original).await;
        self.mount_new(id, Origin::Empty, 0);
    }

    pub(super) async fn put_back(&mut self, id: u64, round: usize, original: Original) {
        self.unmount(id, original).await;
        let (files, mark) = self.hosts[&id].copies[round].clone();
        self.mount_new(id, Origin::Copy { round, mark }, mark);
        for (name, bytes) in files {
            let path = self.settings(id).directory.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }

    pub(super) async fn swap(&mut self, a: u64, b: u64) {
        let paths = [b, a].map(|id| self.settings(id).directory.clone());
        for (id, path) in [a, b].into_iter().zip(paths) {
            self.kill(id).await;
            self.settings_mut(id).directory = path;
        }
    }

    /// Stops a node and gives it an empty directory on purpose, so its others are never used again.
    pub(super) async fn start_afresh(&mut self, id: u64) {
        self.kill(id).await;
        let used = self.ids().filter(|it| *it != id);
        let used = Vec::from_iter(used.map(|it| self.settings(it).directory.clone()));
        let is_used = |it: &Directory| used.contains(&it.path);
        self.directories.retain(|it| it.owner != id || is_used(it));
        self.mount_new(id, Origin::Empty, 0);
    }

    /// Stops a node and gives it its most recent directory. Returns false if it has that already.
    pub(super) async fn find_directory(&mut self, id: u64) -> bool {
        let own = self.directories.iter().filter(|it| it.owner == id);
        let Some(best) = own
            .rev()
            .max_by_key(|it| it.mark())
            .map(|it| it.path.clone())
        else {
            return false;
        };
        if best == self.settings(id).directory {
            return false;
        }
        let note = format!("the operator finds the directory of node {id}");
        self.journal.note(note);
        match self.ids().find(|it| self.settings(*it).directory == best) {
            Some(other) => self.swap(id, other).await,
            None => {
                self.kill(id).await;
                self.settings_mut(id).directory = best;
            }
        }
        true
    }

    async fn unmount(&mut self, id: u64, original: Original) {
        self.kill(id).await;
        if original == Original::Destroyed {
            let path = self.settings(id).directory.clone();
            self.directories.retain(|it| it.path != path);
            self.destroyed += 1;
        }
    }

    fn mount_new(&mut self, owner: u64, origin: Origin, mark: u64) {
        let (path, mark) = (self.new_path(), Arc::new(mark.into()));
        self.settings_mut(owner).directory = path.clone();
        self.directories.push(Directory {
            path,
            owner,
            origin,
            mark,
        });
    }

    fn mounted(&self, id: u64) -> &Directory {
        let path = &self.settings(id).directory;
        self.directories.iter().find(|it| it.path == *path).unwrap()
    }

    fn host(&mut self, id: u64) -> &mut Host<N> {
        self.hosts.get_mut(&id).unwrap()
    }
}

impl Directory {
    fn mark(&self) -> u64 {
        self.mark.load(Ordering::Relaxed)
    }
}

/// Returns addresses that nothing else takes while a node is down. The port is below the ephemeral
/// ones and differs between processes, and each site has its own part of 127.0.0.0/8.
fn addresses() -> impl Fn(u64) -> SocketAddr {
    static SITES: AtomicU16 = AtomicU16::new(0x4000);
    let [high, low] = SITES.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let port = u16::try_from(20_000 + std::process::id() % 10_000).unwrap();
    move |id| ([127, high, low, u8::try_from(id).unwrap()], port).into()
}

/// Reads a running node's files until two readings agree.
fn read_atomically(directory: &Path) -> Files {
    let read = || {
        let mut files = Files::new();
        read_into(&mut files, directory, Path::new("")).map(|()| files)
    };
    loop {
        if let (Ok(first), Ok(second)) = (read(), read())
            && first == second
        {
            return first;
        }
    }
}

fn read_into(files: &mut Files, root: &Path, below: &Path) -> io::Result<()> {
    for entry in fs::read_dir(root.join(below))? {
        let name = below.join(entry?.file_name());
        if root.join(&name).is_dir() {
            read_into(files, root, &name)?;
        } else {
            files.insert(name.clone(), fs::read(root.join(name))?);
        }
    }
    Ok(())
}
