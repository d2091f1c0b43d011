//! Ordinary trouble that a `RaftNode` must survive, or name.

use std::collections::VecDeque;
use std::fs::File;
use std::net::UdpSocket;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use aqueduct_raft::{NodeConfig, RaftNode, RaftProfile, StateMachine};
use tempfile::tempdir;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::stored::tally::first::Tally;
use super::types::addresses;
use super::upgrades::{config, once_upgraded};
use crate::kv::cluster::{run, until};

/// Runs the calling test in a process of its own, which may open 128 descriptors.
fn isolated(test: impl Future<Output = ()> + Send + 'static) {
    const IS_CHILD: &str = "AQUEDUCT_TEST_IS_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        return run(test);
    }
    let (_shared, thread) = (crate::solo::share_machine(), std::thread::current());
    let mut child = Command::new("sh");
    child.args(["-c", r#"ulimit -n 128 && exec "$0" --exact "$1""#]);
    child
        .arg(std::env::current_exe().unwrap())
        .arg(thread.name().unwrap());
    let output = child.env(IS_CHILD, "1").output().unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(output.contains("ok. 1 passed"), "{output}");
}

#[test]
fn a_lack_of_descriptors_delays_a_snapshot_but_neither_writes_nor_a_shutdown() {
    isolated(async {
        let parent = tempdir().unwrap();
        let mut config = config(1, &addresses(1), parent.path());
        config.snapshot_after = 5;
        let snapshot = config.directory.join("state/current.snap");
        let node = RaftNode::<Tally>::start(config).await.unwrap();
        let exhaust = async || {
            let taken = Vec::from_iter(std::iter::from_fn(|| File::open("/dev/null").ok()));
            for _ in 0..20 {
                node.submit(&1).await.unwrap();
            }
            taken
        };
        let (mut taken, mut sum) = (exhaust().await, 0);
        assert!(!snapshot.exists());
        // Each step of a snapshot needs another descriptor.
        while node.status().unwrap().purged_index == 0 {
            taken.pop();
            sum = node.submit(&1).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        let _taken = exhaust().await;
        assert_eq!(node.read(&()).await, Ok(sum + 20));
        node.shutdown().await.unwrap();
    });
}

#[test]
fn a_node_whose_name_is_loopback_starts_only_if_the_others_may_be_too() {
    run(async {
        let parent = tempdir().unwrap();
        let start = |other, listen: Option<&str>| {
            // Node 2 calls no other node before it has joined.
            let mut config = NodeConfig::new(2, [(1, other), (2, "localhost:0")], parent.path());
            config.listen = listen.map(Into::into);
            RaftNode::<Tally>::start(config)
        };
        let error = start("192.0.2.1:7001", None).await.unwrap_err().to_string();
        assert!(
            error.contains("`listen`") && error.contains("node 1"),
            "{error}"
        );
        for (other, listen) in [
            ("192.0.2.1:7001", Some("localhost:0")),
            ("localhost:1", None),
        ] {
            start(other, listen)
                .await
                .unwrap()
                .shutdown()
                .await
                .unwrap();
        }
    });
}

#[test]
fn members_on_ipv4_and_ipv6_reach_each_other() {
    let Ok(free) = UdpSocket::bind("[::1]:0").and_then(|it| it.local_addr()) else {
        return aqueduct_testkit::skip("IPv6");
    };
    run(async move {
        let (parent, mut members) = (tempdir().unwrap(), addresses(2));
        members[1].1 = free.to_string();
        let start = |id| RaftNode::<Tally>::start(config(id, &members, parent.path()));
        let nodes = [start(1).await.unwrap(), start(2).await.unwrap()];
        for (node, sum) in nodes.iter().zip(1..) {
            assert_eq!(once_upgraded(|| node.submit(&1)).await, sum);
        }
    });
}

/// Collects the target and the fields of warnings and errors.
#[derive(Clone, Default)]
struct Complaints(Arc<Mutex<Vec<String>>>);

impl Complaints {
    fn of_this_process() -> Self {
        let complaints = Complaints::default();
        let layer = (complaints.clone()).with_filter(tracing::level_filters::LevelFilter::WARN);
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer))
            .unwrap();
        complaints
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = self.0.lock().unwrap().clone();
        // A busy host adds a warning about its slow disk.
        lines.retain(|it| it.starts_with("openraft") || it.starts_with("aqueduct_raft::net"));
        lines
    }
}

impl<S: Subscriber> Layer<S> for Complaints {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() <= Level::WARN {
            let mut line = format!(
                "{} {}:",
                event.metadata().target(),
                event.metadata().level()
            );
            event.record(
                &mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                    line += &format!(" {value:?}");
                },
            );
            self.0.lock().unwrap().push(line);
        }
    }
}

#[test]
fn members_that_start_one_after_another_log_no_warning() {
    isolated(async {
        let complaints = Complaints::of_this_process();
        let (parent, members) = (tempdir().unwrap(), addresses(3));
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let node = RaftNode::<Tally>::start(config(id, &members, parent.path())).await;
            nodes.push(node.unwrap());
            sleep(Duration::from_millis(100)).await;
        }
        for node in &nodes {
            node.submit(&1).await.unwrap();
        }
        assert_eq!(complaints.lines(), [""; 0]);
    });
}

#[test]
fn a_shutdown_logs_no_error_while_the_others_write() {
    isolated(async {
        let complaints = Complaints::of_this_process();
        let (parent, members) = (tempdir().unwrap(), addresses(3));
        let start = |id| RaftNode::<Tally>::start(config(id, &members, parent.path()));
        let mut nodes = VecDeque::new();
        for id in 1..=3 {
            nodes.push_back(start(id).await.unwrap());
        }
        for id in 1..=3 {
            let (stopping, mut writers) = (nodes.pop_front().unwrap(), JoinSet::new());
            stopping.submit(&1).await.unwrap();
            for node in nodes.clone() {
                writers.spawn(async move { while node.submit(&1).await.is_ok() {} });
            }
            stopping.submit(&1).await.unwrap();
            stopping.shutdown().await.unwrap();
            writers.shutdown().await;
            nodes.push_back(start(id).await.unwrap());
        }
        for node in nodes {
            node.shutdown().await.unwrap();
        }
        let mut lines = complaints.lines();
        lines.retain(|it| it.starts_with("openraft") && it.contains(" ERROR:"));
        assert_eq!(lines, [""; 0]);
    });
}

#[test]
fn a_member_that_is_down_costs_one_log_line() {
    isolated(async {
        let complaints = Complaints::of_this_process();
        let (parent, members) = (tempdir().unwrap(), addresses(2));
        let node = RaftNode::<Tally>::start(config(1, &members[..1], parent.path())).await;
        let node = node.unwrap();
        node.submit(&1).await.unwrap();
        node.add_learner(2, &members[1].1).await.unwrap();
        until(|| !complaints.lines().is_empty()).await;
        sleep(Duration::from_secs(1)).await;
        assert!(node.status().unwrap().problems.contains_key(&2));
        let lines = complaints.lines();
        assert!(
            matches!(&lines[..], [only] if only.contains("cannot connect")),
            "{lines:?}"
        );
    });
}

static IS_HELD: (Mutex<bool>, Condvar) = (Mutex::new(true), Condvar::new());
static HAS_COMMAND: AtomicBool = AtomicBool::new(false);

/// Counts bytes. A slow one waits while `IS_HELD` is set.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Sink<const IS_SLOW: bool>(usize);

impl<const IS_SLOW: bool> StateMachine for Sink<IS_SLOW> {
    const NAME: &str = "sink";
    type Command = String;
    type Response = ();
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, _: u64, text: String) {
        if IS_SLOW {
            HAS_COMMAND.store(true, SeqCst);
            drop(IS_HELD.1.wait_while(IS_HELD.0.lock().unwrap(), |it| *it));
        }
        self.0 += text.len();
    }

    fn query(&self, (): &()) -> usize {
        self.0
    }
}

#[test]
fn a_follower_that_applies_slowly_takes_no_more_entries_than_it_may_hold() {
    const MIB: usize = 1 << 20;
    run(async {
        let (parent, members) = (tempdir().unwrap(), addresses(2));
        let config = |id: u64| {
            let mut config = config(id, &members[..id as usize], parent.path());
            config.profile = RaftProfile::wan(Duration::from_millis(100));
            config.snapshot_after_bytes = u64::MAX;
            config
        };
        let leader = RaftNode::<Sink<false>>::start(config(1)).await.unwrap();
        let slow = RaftNode::<Sink<true>>::start(config(2)).await.unwrap();
        leader.leader_changed(None).await.unwrap();
        leader.add_learner(2, &members[1].1).await.unwrap();
        let text = "x".repeat(MIB);
        for _ in 0..28 {
            leader.write(&text).await.unwrap();
        }
        until(|| HAS_COMMAND.load(SeqCst)).await;
        // The follower's membership shows how far its log has come.
        leader.add_learner(3, "127.0.0.1:1").await.unwrap();
        let has_all = || until(|| slow.status().unwrap().members.contains_key(&3));
        let has_all_at_once = timeout(Duration::from_secs(3), has_all()).await.is_ok();
        *IS_HELD.0.lock().unwrap() = false;
        IS_HELD.1.notify_all();
        assert!(!has_all_at_once);
        assert_eq!(slow.read(&()).await, Ok(28 * MIB));
    });
}
