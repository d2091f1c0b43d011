//! [`Machine`]: the power, the processor and the disk under one node's process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use aqueduct_raft::internal::intercept_syncs;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

const POLL: Duration = Duration::from_millis(3);

/// The machine of each directory that a process uses.
static MACHINES: Mutex<BTreeMap<PathBuf, Machine>> = Mutex::new(BTreeMap::new());

/// Clones share the machine.
#[derive(Clone, Default)]
pub(super) struct Machine(watch::Sender<State>);

#[derive(Clone, Copy, Default)]
pub(super) struct Condition {
    pub(super) is_down: bool,
    pub(super) is_paused: bool,
    pub(super) sync_time: Duration,
}

#[derive(Default)]
struct State {
    condition: Condition,
    /// The directory of the process, until that is killed.
    directory: Option<PathBuf>,
    /// The runtime of the node's tasks, which opens its files.
    runtime: Option<Handle>,
    /// How many more syncs start. The last of them waits until this is `None` again.
    syncs_left: Option<usize>,
}

impl Machine {
    pub(super) fn attach(&self, directory: &Path) {
        intercept_syncs(before_sync);
        let mut machines = MACHINES.lock().unwrap();
        machines.insert(directory.into(), self.clone());
        (self.0).send_modify(|it| it.directory = Some(directory.into()));
    }

    /// Releases the threads of the process, so that it can end.
    pub(super) fn detach(&self) {
        let mut machines = MACHINES.lock().unwrap();
        self.0.send_modify(|it| {
            it.runtime = None;
            it.directory.take().and_then(|it| machines.remove(&it));
        });
    }

    pub(super) fn set(&self, condition: Condition) {
        let pauses = condition.is_paused && !self.0.borrow().condition.is_paused;
        self.0.send_modify(|it| it.condition = condition);
        let runtime = self.0.borrow().runtime.clone();
        if let Some(runtime) = runtime.filter(|_| pauses) {
            for machine in vec![self.clone(); runtime.metrics().num_workers()] {
                runtime.spawn(async move { machine.block_while(|it| it.condition.is_paused) });
            }
        }
    }

    pub(super) async fn until_down(&self, is: bool) {
        let mut state = self.0.subscribe();
        drop(state.wait_for(|it| it.condition.is_down == is).await);
    }

    /// Waits until the process starts its sync with this number, and holds that up until
    /// [`Machine::release_sync`].
    pub(super) async fn hold_sync(&self, number: usize) {
        self.0.send_modify(|it| it.syncs_left = Some(number + 1));
        let mut state = self.0.subscribe();
        drop(state.wait_for(|it| it.syncs_left == Some(0)).await);
    }

    pub(super) fn release_sync(&self) {
        self.0.send_modify(|it| it.syncs_left = None);
    }

    /// Blocks the calling thread of the process, unless that is ending.
    fn block_while(&self, is_held: impl Fn(&State) -> bool) {
        let is_held = |it: &State| it.directory.is_some() && !it.condition.is_down && is_held(it);
        while is_held(&self.0.borrow()) {
            thread::park_timeout(POLL);
        }
    }
}

fn before_sync(path: &Path) {
    let find = |it| MACHINES.lock().unwrap().get(it).cloned();
    let Some(machine) = path.ancestors().find_map(find) else {
        return;
    };
    machine.0.send_modify(|it| {
        it.runtime = Handle::try_current().ok().or(it.runtime.take());
        it.syncs_left = it.syncs_left.map(|left| left.saturating_sub(1));
    });
    let begun = Instant::now();
    machine.block_while(|it| {
        let condition = it.condition;
        it.syncs_left == Some(0) || condition.is_paused || begun.elapsed() < condition.sync_time
    });
}
