//! Programs whose `apply` has changed, or differs between nodes.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use aqueduct_raft::{NodeConfig, NodeError, RaftNode, RaftProfile, RequestError, StateMachine};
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

/// Returns the part of a report that says who agrees with whom.
pub(crate) fn groups(report: &str) -> Option<String> {
    let (_, rest) = report.split_once("the states differ after entry ")?;
    let (groups, causes) = rest.split_once(": ")?.1.split_once(". ")?;
    assert!(causes.contains("`apply`") && causes.contains("`DateTime<Local>`"));
    Some(groups.to_owned())
}

/// Returns who agrees with whom, as a node reports it under each member.
pub(super) fn differences<S: StateMachine>(at: &RaftNode<S>) -> Vec<(u64, String)> {
    let problems = at.status().unwrap().problems.into_iter();
    Vec::from_iter(problems.filter_map(|(id, it)| Some((id, groups(&it)?))))
}

/// Waits until a node reports these groups under these members.
pub(super) async fn until_reported<S: StateMachine>(at: &RaftNode<S>, ids: &[u64], groups: &str) {
    let expected = Vec::from_iter(ids.iter().map(|id| (*id, groups.to_owned())));
    until(|| differences(at) == expected).await;
}

fn leader<S: StateMachine>(at: &RaftNode<S>) -> Option<u64> {
    at.status().unwrap().leader.map(|it| it.id)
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
        let mut config = config(id, &self.members[..id as usize], self.parent.path());
        // A busy host must cause no election.
        config.profile = RaftProfile::from_measured(Duration::ZERO, Duration::from_millis(200));
        config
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

pub(crate) const FIRST_DIFFERS: &str = "member 1 agrees with no other; members 2 and 3 agree";
pub(crate) const SECOND_DIFFERS: &str = "members 1 and 3 agree; member 2 agrees with no other";
pub(crate) const ALL_DIFFER: &str =
    "member 1 agrees with no other; member 2 agrees with no other; member 3 agrees with no other";

#[test]
fn a_member_whose_state_differs_keeps_it_and_passes_its_reads_to_the_leader() {
    run(async {
        let three = Three::new();
        let (first, same) = (three.start(1).await, three.start::<Account<0>>(3).await);
        let changed = three.start::<Account<50>>(2).await;
        three.join(&first).await;
        refuse_a_withdrawal(&first).await;
        let mut deposits = 0;
        while differences(&changed).is_empty() {
            changed.submit(&1).await.unwrap().unwrap();
            deposits += 1;
        }
        until_reported(&first, &[2], SECOND_DIFFERS).await;
        until_reported(&same, &[2], SECOND_DIFFERS).await;
        until_reported(&changed, &[2], SECOND_DIFFERS).await;
        let backup = three.parent.path().join("backup");
        let refused = changed.backup(&backup).await.unwrap_err().to_string();
        assert!(
            refused.contains("`backup_local`") && !backup.exists(),
            "{refused}"
        );

        // The first read after a restart goes to the leader too.
        changed.shutdown().await.unwrap();
        let changed = three.start::<Account<50>>(2).await;
        assert_eq!(changed.read(&()).await, Ok(100 + deposits));
        // Its vote and its disk still count.
        same.shutdown().await.unwrap();
        for more in 1..=5 {
            first.submit(&1).await.unwrap().unwrap();
            assert_eq!(changed.read(&()).await, Ok(100 + deposits + more));
        }
        while changed.read_local(&()).await != Ok(-30 + deposits + 5) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        until_reported(&changed, &[2], SECOND_DIFFERS).await;
    });
}

/// It follows the steps of RAFT for a right majority.
#[test]
fn a_wrong_leader_hands_over_and_is_replaced() {
    run(async {
        let three = Three::new();
        let canary = three.start::<Account<50>>(1).await;
        let right = [three.start::<Account<0>>(2).await, three.start(3).await];
        three.join(&canary).await;
        canary.submit(&100).await.unwrap().unwrap();
        canary.submit(&-130).await.unwrap().unwrap();
        until(|| leader(&canary).is_some_and(|it| it != 1)).await;
        until_reported(&canary, &[1], FIRST_DIFFERS).await;
        assert_eq!(canary.read(&()).await, Ok(100));
        assert_eq!(canary.read_local(&()).await, Ok(-30));
        for node in &right {
            until_reported(node, &[1], FIRST_DIFFERS).await;
            assert_eq!(node.read_local(&()).await, Ok(100));
        }

        let leading = &right[leader(&canary).unwrap() as usize - 2];
        canary.shutdown().await.unwrap();
        let mut config = config(1, &three.members, three.parent.path());
        config.directory.set_file_name("empty");
        leading.change_membership([2, 3]).await.unwrap();
        leading.add_learner(1, &three.members[0].1).await.unwrap();
        let replaced = RaftNode::<Account<0>>::start(config).await.unwrap();
        assert_eq!(replaced.read(&()).await, Ok(100));
        leading.change_membership([1, 2, 3]).await.unwrap();
        for node in right.iter().chain([&replaced]) {
            until(|| differences(node).is_empty()).await;
            assert_eq!(node.read_local(&()).await, Ok(100));
        }
    });
}

/// It follows the steps of RAFT for a right minority.
#[test]
fn a_right_leader_hands_over_to_a_wrong_majority_and_its_state_is_restored() {
    run(async {
        let three = Three::new();
        let right = three.start::<Account<0>>(1).await;
        let wrong = [three.start::<Account<50>>(2).await, three.start(3).await];
        three.join(&right).await;
        refuse_a_withdrawal(&right).await;
        until(|| leader(&right).is_some_and(|it| it != 1)).await;
        right.submit(&7).await.unwrap().unwrap();
        assert_eq!(right.read(&()).await, Ok(-23));

        let last = wrong.iter().map(|it| it.status().unwrap().applied_index);
        let last = last.max().unwrap();
        until(|| right.status().unwrap().applied_index >= last).await;
        let backup = three.parent.path().join("backup");
        right.backup_local(&backup).await.unwrap();
        drop((right, wrong));
        let restored = start_from(&three, backup.as_ref()).await;
        assert_eq!(restored.read(&()).await, Ok(107));
    });
}

/// Stops a member, and writes until the others have purged the entries that it lacks.
async fn leave_behind<S: StateMachine>(member: RaftNode<S>, others: &[RaftNode<Account<50>>]) {
    member.shutdown().await.unwrap();
    others[0].submit(&0).await.unwrap().unwrap();
    let missed = others[0].status().unwrap().applied_index + 1;
    let has_missed = |it: &RaftNode<_>| it.status().unwrap().purged_index <= missed;
    while others.iter().any(has_missed) {
        others[0].submit(&0).await.unwrap().unwrap();
    }
}

/// Starts a member that soon purges its log.
async fn start_forgetful<S: StateMachine>(three: &Three, id: u64) -> RaftNode<S> {
    let mut config = three.config(id);
    config.snapshot_after = 8;
    RaftNode::start(config).await.unwrap()
}

/// Makes member 3 the only right one, and lets it fall behind and take a snapshot. `before` gets its
/// directory `aside` first. Returns the files there.
async fn replace_the_right_state(three: &Three, before: fn(&Path)) -> Vec<PathBuf> {
    let aside = three.config(3).directory.join("aside");
    let start_wrong = |id| start_forgetful::<Account<50>>(three, id);
    let start_right = || start_forgetful::<Account<0>>(three, 3);
    let (wrong, right) = (
        [start_wrong(1).await, start_wrong(2).await],
        start_right().await,
    );
    three.join(&wrong[0]).await;
    wrong[0].submit(&100).await.unwrap().unwrap();
    leave_behind(right, &wrong).await;
    let right = start_right().await;
    assert_eq!(right.read(&()).await, Ok(100));
    assert!(!aside.exists(), "no states have differed");
    before(&aside);

    wrong[0].submit(&-130).await.unwrap().unwrap();
    let groups = "members 1 and 2 agree; member 3 agrees with no other";
    until_reported(&right, &[3], groups).await;
    leave_behind(right, &wrong).await;
    let replaced = start_right().await;
    while replaced.read_local(&()).await != Ok(-30) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let files = std::fs::read_dir(aside).expect("the right state is kept");
    files.map(|it| it.unwrap().path()).collect()
}

#[test]
fn a_state_that_has_differed_is_set_aside_before_a_snapshot_replaces_it() {
    run(async {
        let three = Three::new();
        let files = replace_the_right_state(&three, |_| {}).await;
        let [backup] = &files[..] else {
            panic!("{files:?}");
        };
        let restored = start_from(&three, backup.as_ref()).await;
        assert_eq!(restored.read(&()).await, Ok(100));
    });
}

#[test]
fn a_member_keeps_only_the_first_states_that_it_sets_aside() {
    run(async {
        let fill = |aside: &Path| {
            std::fs::create_dir(aside).unwrap();
            for index in 1..=3 {
                std::fs::write(aside.join(format!("{index}.backup")), "earlier").unwrap();
            }
        };
        let three = Three::new();
        let files = replace_the_right_state(&three, fill).await;
        let contents = Vec::from_iter(files.iter().map(|it| std::fs::read(it).unwrap()));
        assert_eq!(contents, [b"earlier"; 3]);
    });
}

#[test]
fn without_a_majority_the_leader_stays_and_answers_all_reads() {
    run(async {
        let three = Three::new();
        let first = three.start::<Account<0>>(1).await;
        let second = three.start::<Account<50>>(2).await;
        let third = three.start::<Account<0, true>>(3).await;
        three.join(&first).await;
        refuse_a_withdrawal(&first).await;
        until_reported(&second, &[1, 2, 3], ALL_DIFFER).await;
        until_reported(&third, &[1, 2, 3], ALL_DIFFER).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(leader(&first), Some(1));
        assert_eq!(
            (second.read(&()).await, third.read(&()).await),
            (Ok(100), Ok(100))
        );
        assert_eq!(second.read_local(&()).await, Ok(-30));
    });
}

/// Counts each command `STEP` times. A query gets as many copies of the count as it asks for.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Copies<A, const STEP: u8>(u8, std::marker::PhantomData<A>);

impl<A, const STEP: u8> StateMachine for Copies<A, STEP>
where
    A: From<u8> + Clone + Default + Serialize + serde::de::DeserializeOwned + Send + 'static,
{
    const NAME: &str = "copies";
    type Command = ();
    type Response = ();
    type Query = usize;
    type Answer = (A, String);

    fn apply(&mut self, _: u64, (): ()) {
        self.0 += STEP;
    }

    fn query(&self, copies: &usize) -> (A, String) {
        assert!(*copies > 0, "the query is faulty");
        (self.0.into(), self.0.to_string().repeat(*copies))
    }
}

#[test]
fn a_read_that_the_leader_cannot_answer_fails_with_the_cause() {
    run(async {
        let three = Three::new();
        let first = three.start::<Copies<u32, 1>>(1).await;
        let wider = three.start::<Copies<u64, 2>>(2).await;
        let signed = three.start::<Copies<i32, 3>>(3).await;
        three.join(&first).await;
        first.submit(&()).await.unwrap();
        until_reported(&wider, &[1, 2, 3], ALL_DIFFER).await;
        until_reported(&signed, &[1, 2, 3], ALL_DIFFER).await;
        let misread = signed.read(&1).await;
        assert!(
            matches!(&misread, Err(RequestError::NotUpgraded(why)) if why.contains("`i32`")),
            "{misread:?}"
        );
        for (copies, cause) in [(0, "panicked"), (4 << 20, "4194304")] {
            let read = wider.read(&copies).await.map(drop);
            assert!(
                matches!(&read, Err(RequestError::Invalid(why)) if why.contains(cause)),
                "{read:?}"
            );
        }
        assert!(wider.read(&(3 << 20)).await == Ok((1, "1".repeat(3 << 20))));
    });
}

#[test]
fn a_state_that_no_program_gives_again_must_be_accepted_at_each_start() {
    type Unsteady = Account<UNSTEADY>;
    run(async {
        let three = Three::new();
        let node = three.start::<Unsteady>(1).await;
        assert_eq!(node.submit(&0).await, Ok(Ok(())));
        let mut balances = vec![node.read(&()).await.unwrap()];
        node.shutdown().await.unwrap();
        for _ in 0..2 {
            let node = accept::<Unsteady>(three.config(1)).await;
            balances.push(node.read(&()).await.unwrap());
            node.shutdown().await.unwrap();
        }
        assert!(balances.is_sorted_by(|a, b| a < b), "{balances:?}");
    });
}

/// An account whose state also has a status of the type `S`, and that takes a `FEE` for each deposit.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Charged<S, const FEE: u64>(u64, S);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) enum OpenOrClosed {
    #[default]
    Open,
    Closed,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) enum OrFrozen {
    #[default]
    Open,
    Closed,
    Frozen,
}

impl<S, const FEE: u64> StateMachine for Charged<S, FEE>
where
    S: Clone + Default + Serialize + serde::de::DeserializeOwned + Send + 'static,
{
    const NAME: &str = "charged";
    type Command = u64;
    type Response = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: u64, deposit: u64) {
        self.0 += deposit - FEE;
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }
}

#[test]
fn a_new_variant_starts_but_excuses_no_changed_apply() {
    run(async {
        let three = Three::new();
        let first = three.start::<Charged<OpenOrClosed, 0>>(1).await;
        let appended = three.start::<Charged<OrFrozen, 0>>(3).await;
        let changed = three.start::<Charged<OrFrozen, 1>>(2).await;
        three.join(&first).await;
        first.submit(&100).await.unwrap();
        until_reported(&changed, &[2], SECOND_DIFFERS).await;
        first.shutdown().await.unwrap();
        let refused = RaftNode::<Charged<OrFrozen, 1>>::start(three.config(1)).await;
        other_state(refused.unwrap_err());
        let first = three.start::<Charged<OrFrozen, 0>>(1).await;
        assert_eq!(first.read_local(&()).await, Ok(100));
        drop(appended);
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

/// Starts a new cluster of one node from a backup.
async fn start_from(three: &Three, backup: &std::path::Path) -> RaftNode<Account<0>> {
    let mut config = three.config(1);
    config.directory.set_file_name("restored");
    RaftNode::<Account<0>>::restore(backup, &config)
        .await
        .unwrap();
    RaftNode::start(config).await.unwrap()
}
