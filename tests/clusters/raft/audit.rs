//! Programs whose `apply` has changed, or differs between nodes.

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use aqueduct_raft::{NodeError, RaftNode, RequestError, StateMachine};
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

#[track_caller]
fn assert_other_state(error: &NodeError, of_leader: bool) {
    let text = error.to_string();
    let NodeError::OtherState {
        index,
        is_with_leader,
        ..
    } = error
    else {
        panic!("{text}");
    };
    assert_eq!(*is_with_leader, of_leader, "{text}");
    assert!(
        text.contains(&format!("entry {index}")) && text.contains("`Upgrade`"),
        "{text}"
    );
}

#[test]
fn a_changed_apply_does_not_rewrite_the_log_and_a_reworded_message_is_no_change() {
    run(async {
        let parent = tempfile::tempdir().unwrap();
        let node = alone(parent.path()).await.unwrap();
        refuse_a_withdrawal(&node).await;
        node.shutdown().await.unwrap();
        for _ in 0..2 {
            assert_other_state(
                &alone::<Account<50>>(parent.path()).await.unwrap_err(),
                false,
            );
        }
        let node = alone::<Account<0, true>>(parent.path()).await.unwrap();
        assert_eq!(node.read(&()).await, Ok(100));
        node.shutdown().await.unwrap();
        // This rule gives the same state for all that was logged.
        let node = alone::<Account<20>>(parent.path()).await.unwrap();
        assert_eq!(node.read(&()).await, Ok(100));
    });
}

#[test]
fn a_node_that_was_idle_before_a_crash_checks_its_replay() {
    run(async {
        let (parent, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let node = alone(parent.path()).await.unwrap();
        refuse_a_withdrawal(&node).await;
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            copy_directory(parent.path(), crashed.path());
            match alone::<Account<50>>(crashed.path()).await {
                Ok(early) => early.shutdown().await.unwrap(),
                // The copy may be torn.
                Err(NodeError::Directory { .. }) => {}
                Err(error) => return assert_other_state(&error, false),
            }
        }
    });
}

#[test]
fn a_member_whose_state_differs_from_the_leaders_stops_until_its_program_agrees() {
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(3));
        let config = |id: u64| config(id, &members[..id as usize], parent.path());
        let leader = RaftNode::start(config(1)).await.unwrap();
        let reworded = RaftNode::<Account<0, true>>::start(config(2))
            .await
            .unwrap();
        let changed = RaftNode::<Account<50>>::start(config(3)).await.unwrap();
        leader.leader_changed(None).await.unwrap();
        for (id, address) in &members[1..] {
            leader.add_learner(*id, address).await.unwrap();
        }
        refuse_a_withdrawal(&leader).await;
        assert_other_state(&changed.stopped().await, true);
        let read = changed.read_local(&()).await;
        assert!(matches!(read, Err(RequestError::Stopped(_))), "{read:?}");
        assert_other_state(&changed.shutdown().await.unwrap_err(), true);

        let again = RaftNode::<Account<50>>::start(config(3)).await;
        assert_other_state(&again.unwrap_err(), true);
        let corrected = RaftNode::<Account<0>>::start(config(3)).await.unwrap();
        until(|| corrected.status().unwrap().leader.is_some()).await;
        assert_eq!(corrected.read(&()).await, Ok(100));
        assert_eq!(reworded.read(&()).await, Ok(100));
    });
}

#[test]
fn members_that_a_changed_leader_has_stopped_go_on_with_either_program() {
    type Changed = Account<50>;
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(2));
        let config = |id: u64| config(id, &members[..id as usize], parent.path());
        let leader = RaftNode::<Changed>::start(config(1)).await.unwrap();
        let unchanged = RaftNode::<Account<0>>::start(config(2)).await.unwrap();
        leader.leader_changed(None).await.unwrap();
        leader.add_learner(2, &members[1].1).await.unwrap();
        leader.change_membership([1, 2]).await.unwrap();
        assert_eq!(leader.submit(&-30).await, Ok(Ok(())));
        let error = unchanged.stopped().await;
        assert!(
            error.to_string().contains("the leader's program"),
            "{error}"
        );
        assert_other_state(&unchanged.shutdown().await.unwrap_err(), true);
        let copy = tempfile::tempdir().unwrap();
        let mut recovered = config(2);
        copy_directory(&recovered.directory, copy.path());
        recovered.directory = copy.path().into();

        let changed = RaftNode::<Changed>::start(config(2)).await.unwrap();
        assert_eq!(changed.read(&()).await, Ok(-30));
        changed.shutdown().await.unwrap();
        leader.shutdown().await.unwrap();

        RaftNode::<Account<0>>::recover(&recovered, &[1])
            .await
            .unwrap();
        let unchanged = RaftNode::<Account<0>>::start(recovered).await.unwrap();
        assert_eq!(unchanged.read(&()).await, Ok(0));
    });
}

#[test]
fn a_state_that_no_program_gives_again_can_be_recovered() {
    type Unsteady = Account<UNSTEADY>;
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(2));
        let config = |id: u64| config(id, &members[..id as usize], parent.path());
        let node = RaftNode::<Unsteady>::start(config(1)).await.unwrap();
        assert_eq!(node.submit(&0).await, Ok(Ok(())));
        node.shutdown().await.unwrap();
        assert_other_state(
            &RaftNode::<Unsteady>::start(config(1)).await.unwrap_err(),
            false,
        );

        RaftNode::<Unsteady>::recover(&config(1), &[])
            .await
            .unwrap();
        let node = RaftNode::<Unsteady>::start(config(1)).await.unwrap();
        let joiner = RaftNode::<Unsteady>::start(config(2)).await.unwrap();
        let balance = node.read(&()).await.unwrap();
        node.add_learner(2, &members[1].1).await.unwrap();
        assert_eq!(joiner.read(&()).await, Ok(balance));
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
        assert_other_state(
            &alone::<Ledger<i32>>(parent.path()).await.unwrap_err(),
            false,
        );
        let widened = alone::<Ledger<u32>>(parent.path()).await.unwrap();
        assert_eq!(widened.read(&()).await, Ok(70));
    });
}
