//! Callers of a `RaftNode` that are too many, or that stop polling their requests.

use std::pin::pin;
use std::sync::{Mutex, RwLock};
use std::task::{Context, Waker};
use std::time::Duration;

use aqueduct_raft::{RaftNode, RaftProfile, RequestError, StateMachine};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::stored::tally::first::Tally;
use super::types::addresses;
use super::upgrades::config;
use crate::kv::cluster::run;

/// Commands that are not empty wait while the gate with their first byte is locked.
static GATES: [RwLock<()>; 2] = [const { RwLock::new(()) }; 2];
static REACHED: [Mutex<Option<oneshot::Sender<()>>>; 2] = [const { Mutex::new(None) }; 2];

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Gated(u64);

impl StateMachine for Gated {
    const NAME: &str = "gated";
    type Command = bytes::Bytes;
    type Response = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: u64, command: bytes::Bytes) {
        if let Some(gate) = command.first().map(|it| usize::from(*it)) {
            drop(REACHED[gate].lock().unwrap().take());
            drop(GATES[gate].read());
            self.0 += 1;
        }
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }
}

/// Locks a gate until the sender is dropped. The receiver completes when a command waits there.
async fn close(gate: usize) -> (oneshot::Sender<()>, oneshot::Receiver<()>) {
    let ((open, opened), (closed, is_closed)) = (oneshot::channel(), oneshot::channel());
    let (reach, reached) = oneshot::channel();
    *REACHED[gate].lock().unwrap() = Some(reach);
    std::thread::spawn(move || {
        let _closed = GATES[gate].write();
        closed.send(()).unwrap();
        drop(opened.blocking_recv());
    });
    is_closed.await.unwrap();
    (open, reached)
}

fn poll_once(future: std::pin::Pin<&mut impl Future>) {
    assert!(
        future
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
}

/// A leader's window holds eight of these commands, and so does that of a follower.
#[test]
fn writes_that_find_no_room_are_refused_and_never_applied() {
    run(async {
        let (parent, members, mut nodes) = (tempfile::tempdir().unwrap(), addresses(2), Vec::new());
        for id in 1..=2 {
            let mut config = config(id, &members, parent.path());
            (config.profile, config.timeout) = (
                RaftProfile::wan(Duration::from_millis(200)),
                Duration::from_secs(8),
            );
            nodes.push(RaftNode::<Gated>::start(config).await.unwrap());
        }
        for node in &nodes {
            while node.submit(&bytes::Bytes::new()).await.is_err() {}
        }
        let (open, _) = close(0).await;
        let mut writes = JoinSet::new();
        for node in nodes.iter().cycle().take(24) {
            let node = node.clone();
            writes.spawn(async move { node.submit(&vec![0; 1_000_000].into()).await });
        }
        // Eight are in the leader's window. Some of the follower's may wait at the leader.
        let mut refused = 0;
        while refused < 8 {
            let why = "too many writes are uncommitted".to_owned();
            assert_eq!(
                writes.join_next().await.unwrap().unwrap(),
                Err(RequestError::Unavailable(why))
            );
            refused += 1;
        }
        drop(open);
        let results = writes.join_all().await;
        refused += results
            .iter()
            .filter(|it| it.as_ref().is_err_and(|it| !it.maybe_applied()))
            .count();
        let applied = nodes[0].read(&()).await.unwrap() as usize;
        let succeeded = results.iter().flatten().count();
        assert!(
            (succeeded..=24 - refused).contains(&applied),
            "{applied} of {results:?}"
        );
    });
}

#[test]
fn requests_that_are_not_polled_block_no_others() {
    run(async {
        let parent = tempfile::tempdir().unwrap();
        let node = RaftNode::<Gated>::start(config(1, &addresses(1), parent.path())).await;
        let (node, empty) = (node.unwrap(), bytes::Bytes::new());
        // This one opens the session.
        let mut parked_write = pin!(node.submit(&empty));
        poll_once(parked_write.as_mut());

        let ((open, reached), writer) = (close(1).await, node.clone());
        let slow = tokio::spawn(async move { writer.submit(&vec![1].into()).await });
        drop(reached.await);
        let mut parked_read = pin!(node.read_local(&()));
        poll_once(parked_read.as_mut());
        drop(open);
        assert_eq!(slow.await.unwrap(), Ok(()));
        assert_eq!(node.submit(&empty).await, Ok(()));
        assert_eq!((parked_read.await, parked_write.await), (Ok(1), Ok(())));
    });
}

#[test]
fn a_node_needs_no_timers_of_its_caller() {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let parent = tempfile::tempdir().unwrap();
        let node = RaftNode::<Tally>::start(config(1, &addresses(1), parent.path())).await;
        let node = node.unwrap();
        assert_eq!(
            (node.submit(&5).await, node.read(&()).await),
            (Ok(5), Ok(5))
        );
        node.shutdown().await.unwrap();
    });
}
