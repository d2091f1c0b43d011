//! [`Clients`], which read and write throughout, and whose history must be linearizable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use aqueduct_clusters::history::{History, Recorder};
use aqueduct_clusters::linearizability::is_linearizable;
use aqueduct_clusters::register::{Call, Reply};
use aqueduct_testkit::random::Random;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::process::Journal;

/// A key that holds the number of writes which had been acknowledged when it was written. A node that
/// shows a mark has all those writes, which tells the test how much a recovery may lose.
pub(super) const MARK: &str = "mark";
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The mean time between a client's turns. More calls would only cost CPU time.
const PAUSE: Duration = Duration::from_millis(600);
/// The checker's work doubles with each write of a key that has no response.
const WRITES_PER_KEY: usize = 3;

/// A client of one of the three systems.
pub(super) trait Client: Sized + 'static {
    /// What it needs to find the cluster.
    type Target: Clone;

    async fn connect(target: &Self::Target) -> Option<Self>;
    async fn put(&self, key: &str, value: u64) -> Result<(), Failed>;
    async fn get(&self, key: &str) -> Result<Option<u64>, Failed>;
}

/// What the error of a call tells the application to do.
#[derive(PartialEq)]
pub(super) enum Failed {
    Retry,
    Reconnect,
}

#[derive(Clone)]
pub(super) struct Clients {
    recorder: Recorder,
    writes: Rc<RefCell<Writes>>,
    journal: Journal,
}

#[derive(Default)]
struct Writes {
    /// For each write, how many others were acknowledged before it. The index is its value.
    ranks: Vec<Option<u64>>,
    /// The keys in the order of their writes' acknowledgments.
    acknowledged: Vec<String>,
    /// The keys that may have lost a write with the operator's consent, and their history until then.
    excused: BTreeMap<String, History>,
}

impl Clients {
    pub(super) fn new(journal: Journal) -> Self {
        let (recorder, writes) = Default::default();
        Clients {
            recorder,
            writes,
            journal,
        }
    }

    /// Starts a client that connects again only when it is told to, and a series of short-lived ones.
    pub(super) fn spawn<C: Client>(&self, target: &C::Target, seed: u64) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for (stream, turns) in [(1, usize::MAX), (2, 4)] {
            let (clients, target) = (self.clone(), target.clone());
            let mut random = Random::stream(seed, stream);
            tasks.spawn_local(async move {
                loop {
                    let client = connect::<C>(&target).await;
                    for _ in 0..turns {
                        if clients.turn(&client, &mut random).await == Err(Failed::Reconnect) {
                            break;
                        }
                    }
                }
            });
        }
        tasks
    }

    pub(super) fn mark(&self) -> u64 {
        self.writes.borrow().acknowledged.len() as u64
    }

    /// Accepts the loss of all writes that a directory or backup with this mark may lack.
    pub(super) fn accept_loss(&self, mark: u64) {
        let note = format!("  it may lose the writes from {mark} of {}", self.mark());
        self.journal.note(note);
        let (writes, histories) = (&mut *self.writes.borrow_mut(), self.recorder.histories());
        let end = writes.ranks.len().next_multiple_of(WRITES_PER_KEY);
        writes.ranks.resize(end, None);
        for (value, rank) in writes.ranks.iter().enumerate() {
            if rank.is_none_or(|rank| rank >= mark) {
                let history = || histories[&key_of(value)].clone();
                writes.excused.entry(key_of(value)).or_insert_with(history);
            }
        }
    }

    /// Reads every key with a new client.
    pub(super) async fn read_all<C: Client>(&self, target: &C::Target) {
        let mut client = connect::<C>(target).await;
        for key in self.recorder.histories().into_keys() {
            while self.read(&client, &key).await.is_err() {
                client = connect(target).await;
            }
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let mut histories = self.recorder.histories();
        histories.extend(self.writes.borrow().excused.clone());
        for (key, mut history) in histories {
            history.retain(|it| it.returned.is_some() || it.operation.call != Call::Get);
            if !is_linearizable(&history) {
                let lines = Vec::from_iter(history.iter().map(|it| format!("{it:?}")));
                return Err(format!("a wrong answer for {key}:\n{}", lines.join("\n")));
            }
        }
        Ok(())
    }

    /// Reads the last acknowledged write and writes, with new clients, until that succeeds once.
    pub(super) async fn visit<C: Client>(&self, target: &C::Target) {
        loop {
            let client = connect::<C>(target).await;
            let key = self.writes.borrow().acknowledged.last().cloned();
            if self.read_and_write(&client, key).await.is_ok() {
                return;
            }
            sleep(PAUSE / 2).await;
        }
    }

    /// Adds entries to the log, as far as the cluster accepts them.
    pub(super) async fn fill<C: Client>(target: &C::Target, entries: u64) {
        let Some(client) = C::connect(target).await else {
            return;
        };
        for value in 0..entries {
            if client.put("filler", value).await.is_err() {
                return;
            }
        }
    }

    /// Reads one of the last acknowledged writes or any, and then writes.
    async fn turn(&self, client: &impl Client, random: &mut Random) -> Result<(), Failed> {
        sleep(PAUSE.mul_f64(random.fraction() * 2.0)).await;
        let key = {
            let keys = &self.writes.borrow().acknowledged;
            let span = [3, keys.len().max(1)][random.below(2)];
            keys.iter().nth_back(random.below(span)).cloned()
        };
        self.read_and_write(client, key).await
    }

    async fn read_and_write(
        &self,
        client: &impl Client,
        key: Option<String>,
    ) -> Result<(), Failed> {
        if let Some(key) = key {
            self.read(client, &key).await?;
        }
        let value = self.writes.borrow().ranks.len();
        self.writes.borrow_mut().ranks.push(None);
        let open = self.recorder.call(&key_of(value), Call::Put(value as u64));
        client.put(&key_of(value), value as u64).await?;
        open.reply(Reply::Done);
        let rank = Some(self.mark());
        self.writes.borrow_mut().ranks[value] = rank;
        self.writes.borrow_mut().acknowledged.push(key_of(value));
        client.put(MARK, self.mark()).await
    }

    async fn read(&self, client: &impl Client, key: &str) -> Result<(), Failed> {
        let open = self.recorder.call(key, Call::Get);
        open.reply(Reply::Value(client.get(key).await?));
        Ok(())
    }
}

async fn connect<C: Client>(target: &C::Target) -> C {
    loop {
        match C::connect(target).await {
            Some(client) => return client,
            None => sleep(PAUSE).await,
        }
    }
}

fn key_of(value: usize) -> String {
    format!("k{:04}", value / WRITES_PER_KEY)
}
