//! Programs whose `apply` has changed, or differs between nodes.

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use aqueduct_raft::{NodeConfig, NodeError, RaftNode, RequestError, StateMachine};
use serde::{Deserialize, Serialize};

use super::types::addresses;
use super::upgrades::config;
use crate::kv::cluster::{copy_directory, run, until};

/// Stands for the rule of an `apply` that reads a clock.
pub(crate) const UNSTEADY: i64 = -1;

/// Remembers its responses, whose wording depends on `IS_POLITE`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Account<const OVERDRAFT: i64, const IS_POLITE: bool = false> {
    balance: i64,
    responses: HashMap<u64, Result<(), String>>,
}

impl<const OVERDRAFT: i64, const IS_POLITE: bool> StateMachine for Account<OVERDRAFT, IS_POLITE> {
    const NAME: &str = "account";
    type Command = i64;
    type Response = Result<(), String>;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, index: u64, change: i64) -> Self::Response {
        static CLOCK: AtomicI64 = AtomicI64::new(0);
        let response = match OVERDRAFT {
            UNSTEADY => Ok(CLOCK.fetch_add(1, SeqCst)),
            _ if self.balance + change >= -OVERDRAFT => Ok(change),
            _ if IS_POLITE => Err("sorry, the balance is too low".to_owned()),
            _ => Err("no funds".to_owned()),
        };
        let response = response.map(|change| self.balance += change);
        self.responses.insert(index, response.clone());
        response
    }

    fn query(&self, (): &()) -> i64 {
        self.balance
    }
}

async fn alone<S: StateMachine>(parent: &Path) -> Result<RaftNode<S>, NodeError> {
    RaftNode::start(config(1, &[(1, "127.0.0.1:0".into())], parent)).await
}

async fn refuse_a_withdrawal(node: &RaftNode<Account<0>>) {
    for _ in 0..10 {
        assert_eq!(node.submit(&10).await, Ok(Ok(())));
    }
    assert_eq!(node.submit(&-130).await, Ok(Err("no funds".into())));
}

/// Returns the value that the error advises for `accept_other_state`.
#[track_caller]
fn other_state(error: NodeError) -> u64 {
    let text = error.to_string();
    let NodeError::OtherState { index, .. } = error else {
        panic!("{text}");
    };
    let advice = format!("`NodeConfig::accept_other_state` to {index}.");
    assert!(
        text.contains(&advice) && text.contains("`Upgrade`"),
        "{text}"
    );
    index
}

/// Starts a node whose replay differs, as the error advises.
async fn accept<S: StateMachine>(mut config: NodeConfig) -> RaftNode<S> {
    let refused = RaftNode::<S>::start(config.clone()).await.unwrap_err();
    config.accept_other_state = Some(other_state(refused));
    RaftNode::start(config).await.unwrap()
}

/// Returns the entry that a node's status names as the one after which a member's state has differed.
pub(super) fn difference<S: StateMachine>(at: &RaftNode<S>, member: u64) -> Option<u64> {
    let problem = at.status().unwrap().problems.remove(&member)?;
    let rest = problem.strip_prefix("its state after entry ")?;
    rest.split(' ').next()?.parse().ok()
}

#[test]
fn a_changed_apply_does_not_rewrite_the_log_and_a_reworded_message_takes_one_step() {
    run(async {
        let parent = tempfile::tempdir().unwrap();
        let node = alone(parent.path()).await.unwrap();
        refuse_a_withdrawal(&node).await;
        node.shutdown().await.unwrap();
        for _ in 0..2 {
            other_state(alone::<Account<50>>(parent.path()).await.unwrap_err());
        }
        // This rule gives the same state for all that was logged.
        let node = alone::<Account<20>>(parent.path()).await.unwrap();
        assert_eq!(node.read(&()).await, Ok(100));
        node.shutdown().await.unwrap();

        let mut config = config(1, &[(1, "127.0.0.1:0".into())], parent.path());
        let index = other_state(alone::<Account<0, true>>(parent.path()).await.unwrap_err());
        config.accept_other_state = Some(index);
        let node = RaftNode::<Account<0, true>>::start(config.clone())
            .await
            .unwrap();
        assert!(node.submit(&-130).await.unwrap().is_err());
        assert_eq!(node.read(&()).await, Ok(100));
        node.shutdown().await.unwrap();
        // The option accepts no later difference.
        other_state(RaftNode::<Account<50>>::start(config).await.unwrap_err());
    });
}

#[test]
fn a_node_that_was_idle_before_a_crash_checks_its_replay() {
    run(async {
        let (parent, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let node = alone(parent.path()).await.unwrap();
        refuse_a_withdrawal(&node).await;
        loop {
            tokio::time::sleep(Duration::from_millis(500)).await;
            copy_directory(parent.path(), crashed.path());
            match alone::<Account<50>>(crashed.path()).await {
                Ok(early) => early.shutdown().await.unwrap(),
                // The copy may be torn.
                Err(NodeError::Directory { .. }) => {}
                Err(error) => return assert!(other_state(error) > 10),
            }
        }
    });
}

/// The settings of three nodes that node 1 leads.
pub(super) struct Three {
    parent: tempfile::TempDir,
    members: Vec<(u64, String)>,
}

impl Three {
    pub(super) fn new() -> Self {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(3));
        Three { parent, members }
    }

    pub(super) fn config(&self, id: u64) -> NodeConfig {
        config(id, &self.members[..id as usize], self.parent.path())
    }

    pub(super) async fn start<S: StateMachine>(&self, id: u64) -> RaftNode<S> {
        RaftNode::start(self.config(id)).await.unwrap()
    }

    /// Makes the other two voters.
    pub(super) async fn join<S: StateMachine>(&self, first: &RaftNode<S>) {
        first.leader_changed(None).await.unwrap();
        for (id, address) in &self.members[1..] {
            first.add_learner(*id, address).await.unwrap();
        }
        while first.change_membership([1, 2, 3]).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[test]
fn a_member_whose_state_differs_takes_the_leaders_while_writes_and_snapshots_go_on() {
    run(async {
        let three = Three::new();
        let (leader, same) = (three.start(1).await, three.start::<Account<0>>(3).await);
        let mut config = three.config(2);
        config.snapshot_after = 5;
        let changed = RaftNode::<Account<50>>::start(config).await.unwrap();
        three.join(&leader).await;
        refuse_a_withdrawal(&leader).await;
        let mut balance = 100;
        while changed.read(&()).await.unwrap() != balance {
            leader.submit(&1).await.unwrap().unwrap();
            balance += 1;
        }
        let index = difference(&changed, 2).unwrap();
        assert!(
            (12..=changed.status().unwrap().applied_index).contains(&index),
            "{index}"
        );
        let leads = |it: &&RaftNode<_>| it.status().unwrap().leader.is_some_and(|it| it.id != 2);
        until(|| {
            [&leader, &same]
                .iter()
                .filter(|it| leads(it))
                .any(|it| difference(it, 2) == Some(index))
        })
        .await;
        assert_eq!((difference(&same, 3), difference(&leader, 1)), (None, None));

        // The copy is stored, and it stays under the next leader.
        drop((changed, leader));
        let changed = three.start::<Account<50>>(2).await;
        assert_eq!(changed.read(&()).await, Ok(balance));
        assert_eq!(same.read(&()).await, Ok(balance));
    });
}

/// Starts a node that can take no copy, and so stays in doubt.
pub(super) async fn without_copies<S: StateMachine>(mut config: NodeConfig) -> RaftNode<S> {
    (config.snapshot_bytes_max, config.timeout) = (1, Duration::from_millis(300));
    RaftNode::start(config).await.unwrap()
}

async fn assert_in_doubt(node: &RaftNode<Account<50>>) {
    let read = node.read_local(&()).await;
    assert!(
        matches!(&read, Err(RequestError::Unavailable(why)) if why.contains("in doubt")),
        "{read:?}"
    );
    assert!(node.read(&()).await.is_err());
    let directory = tempfile::tempdir().unwrap();
    assert!(
        node.backup_local(directory.path().join("backup"))
            .await
            .is_err()
    );
}

#[test]
fn a_state_in_doubt_answers_nothing_across_a_restart_and_hands_over_the_leadership() {
    run(async {
        let three = Three::new();
        let (leader, same) = (three.start(1).await, three.start::<Account<0>>(3).await);
        let changed = without_copies::<Account<50>>(three.config(2)).await;
        three.join(&leader).await;
        refuse_a_withdrawal(&leader).await;
        until(|| difference(&changed, 2).is_some()).await;
        assert_in_doubt(&changed).await;
        changed.shutdown().await.unwrap();
        let changed = without_copies::<Account<50>>(three.config(2)).await;
        until(|| changed.status().unwrap().leader.is_some()).await;
        assert_in_doubt(&changed).await;

        // Of two successors with the same log, the leader chooses the one with the lower ID.
        leader.shutdown().await.unwrap();
        assert_eq!(same.submit(&-130).await, Ok(Err("no funds".into())));
        assert_eq!(same.status().unwrap().leader.unwrap().id, 3);
        assert_in_doubt(&changed).await;
        changed.shutdown().await.unwrap();
        assert_eq!(three.start::<Account<50>>(2).await.read(&()).await, Ok(100));
    });
}

#[test]
fn members_that_are_all_in_doubt_survive_the_loss_of_their_leader() {
    run(async {
        let three = Three::new();
        let leader = three.start(1).await;
        let second = without_copies::<Account<50>>(three.config(2)).await;
        let third = without_copies::<Account<50>>(three.config(3)).await;
        three.join(&leader).await;
        refuse_a_withdrawal(&leader).await;
        until(|| difference(&second, 2).and(difference(&third, 3)).is_some()).await;
        drop(leader);
        while second.read(&()).await.or(third.read(&()).await) != Ok(-30) {}
        let leader = three.start::<Account<0>>(1).await;
        while leader.read(&()).await.unwrap() != -30 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn the_advice_for_a_changed_replay_takes_the_leaders_state() {
    run(async {
        let three = Three::new();
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(three.start::<Account<0>>(id).await);
        }
        three.join(&nodes[0]).await;
        refuse_a_withdrawal(&nodes[0]).await;
        // The last one has no member with the old program left.
        let mut upgraded = Vec::new();
        for (id, old) in (1..).zip(nodes) {
            assert_eq!(old.read(&()).await, Ok(100));
            old.shutdown().await.unwrap();
            // A node that has given a copy has a snapshot, so that its replay does not differ.
            let new = match RaftNode::<Account<50>>::start(three.config(id)).await {
                Ok(node) if id > 1 => node,
                _ => accept::<Account<50>>(three.config(id)).await,
            };
            assert_eq!(new.read(&()).await, Ok(100), "node {id}");
            upgraded.push(new);
        }
    });
}

#[test]
fn a_state_that_no_program_gives_again_is_accepted_and_then_stays() {
    type Unsteady = Account<UNSTEADY>;
    run(async {
        let three = Three::new();
        let node = three.start::<Unsteady>(1).await;
        assert_eq!(node.submit(&0).await, Ok(Ok(())));
        node.shutdown().await.unwrap();
        let node = accept::<Unsteady>(three.config(1)).await;
        let balance = node.read(&()).await.unwrap();
        node.shutdown().await.unwrap();

        let node = three.start::<Unsteady>(1).await;
        assert_eq!(node.read(&()).await, Ok(balance));
        let joiner = three.start::<Unsteady>(2).await;
        node.add_learner(2, &three.members[1].1).await.unwrap();
        for _ in 0..2 {
            assert_eq!(node.submit(&0).await, Ok(Ok(())));
            while joiner.read(&()).await.ok() != node.read(&()).await.ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
}

/// Rejects every value that is made up to find the shape of a type, so the field after it is unknown.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Owner(String);

impl TryFrom<String> for Owner {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.starts_with("owner ")
            .then_some(Owner(text))
            .ok_or("no owner")
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Ledger<N>(i64, std::marker::PhantomData<N>);

impl<N> StateMachine for Ledger<N>
where
    N: Into<i64>
        + Clone
        + Default
        + Serialize
        + serde::de::DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    const NAME: &str = "ledger";
    type Command = (Owner, N);
    type Response = ();
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, _: u64, (_, amount): (Owner, N)) {
        self.0 += amount.into();
    }

    fn query(&self, (): &()) -> i64 {
        self.0
    }
}

#[test]
fn a_changed_type_that_its_shape_hides_is_refused() {
    run(async {
        let parent = tempfile::tempdir().unwrap();
        let node = alone::<Ledger<u16>>(parent.path()).await.unwrap();
        node.submit(&(Owner("owner 1".into()), 70)).await.unwrap();
        node.shutdown().await.unwrap();
        other_state(alone::<Ledger<i32>>(parent.path()).await.unwrap_err());
        let widened = alone::<Ledger<u32>>(parent.path()).await.unwrap();
        assert_eq!(widened.read(&()).await, Ok(70));
    });
}
