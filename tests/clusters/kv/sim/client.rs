//! [`Client`], a session with the simulated cluster.
//!
//! Like `KvClient`, it tries one node after another, and retries a write with the same sequence
//! number until it gets a response. The nodes respond as the production service does.

use std::collections::BTreeMap;
use std::time::Duration;

use aqueduct_kv::internal::Requests;
use aqueduct_kv::{Answer, Cmd, Expect, Refusal, Request, Versioned};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::world::{Node, World};
use crate::kv::history::Recorder;
use crate::kv::register::{Call, Reply};

/// The timeout of one attempt.
const ATTEMPT: Duration = Duration::from_millis(400);
/// The delay between two attempts.
const PAUSE: Duration = Duration::from_millis(20);
/// The offset that is added to a client's number to form its network and session ID.
const CLIENTS: u64 = 1_000;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadLevel {
    Linearizable,
    /// The read must reflect at least this log index.
    Sequential(u64),
    Eventual,
}

/// A key's record at a node, with that node's applied index.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) record: Option<Versioned>,
    pub(crate) applied: u64,
}

pub(crate) struct Client {
    number: u64,
    world: World,
    /// The node to try next.
    contact: u64,
    seq: u64,
    /// The highest revision that the client has seen.
    seen: u64,
    /// The last revision and value that the client has seen for each key.
    last: BTreeMap<String, (u64, u64)>,
    /// The most recent write request, for retries.
    asked: Request,
}

impl Node {
    /// Executes a write. Returns `None` if this node is not the leader or the outcome is unknown.
    async fn write(&self, world: &World, request: Request) -> Option<Answer> {
        if !self.has_quorum(world.begin()) {
            return None;
        }
        let written = self.raft.client_write(Requests(vec![request])).await.ok()?;
        written.data.into_iter().next()
    }

    /// Serves a read, as the leader or as a follower.
    pub(crate) async fn read(&self, world: &World, key: &str, level: ReadLevel) -> Option<Found> {
        let index = match level {
            ReadLevel::Linearizable => self.read_index(world).await?,
            ReadLevel::Sequential(seen) => seen,
            ReadLevel::Eventual => 0,
        };
        while self.machine.store.applied_index() < index {
            sleep(Duration::from_millis(1)).await;
        }
        Some(self.machine.store.read(|state| Found {
            record: state.record(key.as_bytes()).cloned(),
            applied: state.applied().index,
        }))
    }

    /// Asks the leader for the index that must be applied before a read that starts now.
    async fn read_index(&self, world: &World) -> Option<u64> {
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        let mut leads = self.clone();
        if leader != self.id {
            world.transmit(self.id, leader).await;
            leads = world.node(leader)?;
        }
        let confirmed = match leads.has_quorum(world.begin()) {
            true => leads.reads.read_log_id().await.ok()?,
            false => return None,
        };
        if leader != self.id {
            world.transmit(leader, self.id).await;
        }
        Some(confirmed.map_or(0, |id| id.index))
    }
}

impl Client {
    /// Opens a session.
    pub(crate) async fn open(world: &World, number: u64) -> Self {
        let session = u128::from(CLIENTS + number);
        let open = Request::without_session(Cmd::SessionOpen { client: session });
        let mut client = Client {
            number: CLIENTS + number,
            world: world.clone(),
            contact: 1,
            seq: 0,
            seen: 0,
            last: BTreeMap::new(),
            asked: open,
        };
        client.retry().await;
        client
    }

    /// Sends a request once, to the current node. If that fails, moves on to the next node.
    async fn ask<T, F: Future<Output = Option<T>>>(
        &mut self,
        ask: impl FnOnce(Node) -> F,
    ) -> Option<T> {
        let (world, to) = (self.world.clone(), self.contact);
        let asked = timeout(ATTEMPT, async {
            world.transmit(self.number, to).await;
            let node = world.node(to)?;
            // Run the handler as a task of the node, so that a crash or pause stops it.
            let answer = node.process.clone().run(ask(node)).await?;
            world.transmit(to, self.number).await;
            Some(answer)
        });
        let answer = asked.await.ok().flatten();
        if answer.is_none() {
            let nodes = self.world.nodes();
            let next = nodes
                .iter()
                .map(|it| it.id)
                .min_by_key(|&id| (id <= to, id));
            self.contact = next.unwrap_or(to);
            sleep(PAUSE).await;
        }
        answer
    }

    /// Sends the most recent write again, and retries until a node responds.
    pub(crate) async fn retry(&mut self) -> Answer {
        loop {
            let (world, request) = (self.world.clone(), self.asked.clone());
            let write = |node: Node| async move { node.write(&world, request).await };
            if let Some(answer) = self.ask(write).await {
                return answer;
            }
        }
    }

    /// Executes a command exactly once, with as many retries as needed.
    pub(crate) async fn execute(&mut self, cmd: Cmd) -> Answer {
        self.begin(cmd);
        let answer = self.retry().await;
        if let Answer::Written { rev } | Answer::Deleted { rev, .. } = answer {
            self.seen = self.seen.max(rev);
        }
        assert_ne!(answer, Answer::Refused(Refusal::SessionExpired));
        answer
    }

    /// Assigns the session's next sequence number to this command.
    fn begin(&mut self, cmd: Cmd) {
        self.seq += 1;
        self.asked = Request {
            client: self.number.into(),
            seq: self.seq,
            ack_below: self.seq,
            cmd,
        };
    }

    /// Sends many concurrent copies of a command to all running nodes, and retries until one
    /// responds. Returns all responses, at least one.
    pub(crate) async fn send_copies(&mut self, cmd: Cmd, copies: usize) -> Vec<Answer> {
        self.begin(cmd);
        let mut send_copies = JoinSet::new();
        for node in self.world.nodes().into_iter().cycle().take(copies) {
            let (world, request) = (self.world.clone(), self.asked.clone());
            let process = node.process.clone();
            let write = process.run(async move { node.write(&world, request).await });
            send_copies.spawn(timeout(ATTEMPT, write));
        }
        let mut answers = vec![self.retry().await];
        let others = send_copies.join_all().await;
        answers.extend(others.into_iter().filter_map(|other| other.ok().flatten()));
        answers
    }

    /// Reads at any node.
    pub(crate) async fn read(&mut self, key: &str, level: ReadLevel) -> Found {
        loop {
            let (world, name) = (self.world.clone(), key.to_owned());
            let read = |node: Node| async move { node.read(&world, &name, level).await };
            if let Some(found) = self.ask(read).await {
                return found;
            }
        }
    }

    /// Makes a sequential read, and fails if the result is older than what this session has seen.
    pub(crate) async fn read_in_session(&mut self, key: &str) -> Result<(), String> {
        let seen = self.seen;
        let found = self.read(key, ReadLevel::Sequential(seen)).await;
        let known = self.last.get(key).map_or(0, |(rev, _)| *rev);
        let is_old = found
            .record
            .as_ref()
            .is_some_and(|record| record.mod_rev < known);
        if found.applied < seen || is_old {
            return Err(format!(
                "session {} saw {known} at {key}, then {found:?}",
                self.number
            ));
        }
        self.seen = found.applied;
        self.note(key, found.record);
        Ok(())
    }

    fn note(&mut self, key: &str, record: Option<Versioned>) -> Option<u64> {
        let record = record?;
        let value = number(&record.value);
        self.last.insert(key.to_owned(), (record.mod_rev, value));
        Some(value)
    }

    /// Executes a call and records it.
    pub(crate) async fn call(&mut self, recorder: &Recorder, key: &str, call: Call) {
        let open = recorder.call(key, call.clone());
        let reply = self.reply(key, &call).await;
        open.reply(reply);
    }

    /// Does a compare-and-swap that expects the revision at which this client last saw the key.
    /// Values are unique, so the history can record the expected value instead of the revision.
    pub(crate) async fn swap(&mut self, recorder: &Recorder, key: &str, value: u64) {
        let Some((rev, seen)) = self.last.get(key).copied() else {
            return self.call(recorder, key, Call::Get).await;
        };
        let call = Call::Swap {
            expect: Some(seen),
            value: Some(value),
        };
        let open = recorder.call(key, call);
        let swap = Cmd::Cas {
            key: key.to_owned().into(),
            expect: Expect::Rev(rev),
            value: Some(text(value)),
            lease: None,
        };
        let answer = self.execute(swap).await;
        open.reply(self.convert_reply(key, Some(value), answer));
    }

    async fn reply(&mut self, key: &str, call: &Call) -> Reply {
        let name = Bytes::from(key.to_owned());
        let lease = None;
        let (cmd, value) = match *call {
            Call::Get => {
                let found = self.read(key, ReadLevel::Linearizable).await;
                self.seen = self.seen.max(found.applied);
                return Reply::Value(self.note(key, found.record));
            }
            Call::Put(value) => {
                let text = text(value);
                let put = Cmd::Put {
                    key: name,
                    value: text,
                    lease,
                };
                (put, Some(value))
            }
            Call::WriteOnce(value) => {
                let text = text(value);
                let write = Cmd::WriteOnce {
                    key: name,
                    value: text,
                };
                (write, Some(value))
            }
            Call::Delete => (Cmd::Delete { key: name }, None),
            Call::Swap { expect, value } => {
                let expect = expect.map_or(Expect::Absent, |expect| Expect::Value(text(expect)));
                let swap = Cmd::Cas {
                    key: name,
                    expect,
                    value: value.map(text),
                    lease,
                };
                (swap, value)
            }
        };
        let answer = self.execute(cmd).await;
        self.convert_reply(key, value, answer)
    }

    /// Converts the store's response to the register's reply.
    fn convert_reply(&mut self, key: &str, written: Option<u64>, answer: Answer) -> Reply {
        match answer {
            Answer::Written { rev } => {
                if let Some(value) = written {
                    self.last.insert(key.to_owned(), (rev, value));
                }
                Reply::Done
            }
            Answer::Deleted { .. } => Reply::Done,
            Answer::NotExpected { current } => Reply::Not(self.note(key, current)),
            Answer::Already(current) => Reply::Not(self.note(key, Some(current))),
            other => panic!("{other:?}"),
        }
    }
}

fn text(value: u64) -> Bytes {
    value.to_string().into()
}

fn number(value: &Bytes) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}
