//! A later build of the application, whose types would misread the data of an earlier one.

use std::marker::PhantomData;
use std::net::UdpSocket;
use std::path::Path;

use aqueduct_raft::{NodeConfig, NodeError, RaftNode, RequestError, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::kv::cluster::{STEP_TIMEOUT, run, until};

pub(crate) trait Amount:
    Clone + Serialize + DeserializeOwned + Send + Sync + 'static
{
    fn amount(&self) -> i32;
}

macro_rules! commands {
    ($($name:ident { $($variant:ident $sign:literal)* })*) => {$(
        #[derive(Clone, Serialize, Deserialize)]
        pub(crate) enum $name { $($variant(i32),)* }

        impl Amount for $name {
            fn amount(&self) -> i32 {
                match self { $(Self::$variant(amount) => $sign * amount,)* }
            }
        }
    )*};
}

commands! {
    First { Deposit 1 Withdraw -1 }
    Appended { Add 1 Withdraw -1 Refund 1 }
    Inserted { Deposit 1 Refund 1 Withdraw -1 }
}

/// An account with commands of the type `C`, and a field of the type `N`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Account<C, N = u64> {
    balance: i32,
    limit: N,
    #[serde(skip)]
    commands: PhantomData<C>,
}

impl<C, N: From<u8>> Default for Account<C, N> {
    fn default() -> Self {
        Account {
            balance: 0,
            limit: 71.into(),
            commands: PhantomData,
        }
    }
}

impl<C: Amount, N> StateMachine for Account<C, N>
where
    N: From<u8> + Clone + Serialize + DeserializeOwned + Send + 'static,
{
    const NAME: &str = "account";
    type Command = C;
    type Response = ();
    type Query = ();
    type Answer = i32;

    fn apply(&mut self, _: u64, command: C) {
        self.balance += command.amount();
    }

    fn query(&self, (): &()) -> i32 {
        self.balance
    }
}

pub(crate) const MOVED: &str = "this program has `Withdraw` at position 3 instead of 2";
pub(crate) const SIGNED: &str = ".limit`, this program has `i64` in place of `u64`";

/// Returns the IDs from 1 with addresses that were free a moment ago.
pub(super) fn addresses(count: usize) -> Vec<(u64, String)> {
    let sockets = Vec::from_iter((0..count).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()));
    let addresses = sockets
        .iter()
        .map(|it| it.local_addr().unwrap().to_string());
    (1..).zip(addresses).collect()
}

async fn start<S: StateMachine>(directory: &Path, every: u64) -> Result<RaftNode<S>, NodeError> {
    let mut config = NodeConfig::new(1, [(1, "127.0.0.1:0")], directory);
    (config.snapshot_after, config.timeout) = (every, STEP_TIMEOUT);
    let node = RaftNode::start(config).await?;
    node.leader_changed(None).await.unwrap();
    Ok(node)
}

#[test]
fn a_node_refuses_data_that_it_would_misread() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let node = start::<Account<First>>(directory, 100).await.unwrap();
        node.write(&First::Deposit(100)).await.unwrap();
        node.write(&First::Withdraw(29)).await.unwrap();
        node.shutdown().await.unwrap();
        for _ in 0..2 {
            let error = start::<Account<Inserted>>(directory, 1).await.unwrap_err();
            let error = error.to_string();
            assert!(
                error.contains("Inserted") && error.contains(MOVED),
                "{error}"
            );
        }
        let node = start::<Account<Appended>>(directory, 1).await.unwrap();
        assert_eq!(node.read(&()).await, Ok(71));
        until(|| directory.join("state/current.snap").exists()).await;
        node.shutdown().await.unwrap();
        let error = start::<Account<First, i64>>(directory, 1).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains(SIGNED), "{error}");
        let node = start::<Account<First>>(directory, 1).await.unwrap();
        assert_eq!(node.read(&()).await, Ok(71));
    });
}

#[test]
fn members_with_different_types_do_not_replicate() {
    run(async {
        let (directory, members) = (tempfile::tempdir().unwrap(), addresses(3));
        let config = |id: u64| {
            let members = members.iter().filter(|it| it.0 == 1 || it.0 == id).cloned();
            NodeConfig::new(id, members, directory.path().join(id.to_string()))
        };
        let leader = RaftNode::<Account<First>>::start(config(1)).await.unwrap();
        let fitting = RaftNode::<Account<Appended>>::start(config(2)).await;
        let other = RaftNode::<Account<Inserted>>::start(config(3)).await;
        let (fitting, other) = (fitting.unwrap(), other.unwrap());
        leader.leader_changed(None).await.unwrap();
        leader.write(&First::Withdraw(29)).await.unwrap();
        for (id, address) in &members[1..] {
            leader.add_learner(*id, address).await.unwrap();
        }
        let problem = || leader.status().unwrap().problems.remove(&3);
        until(|| problem().is_some_and(|it| it.contains("`Withdraw` at position 2"))).await;
        let applied = leader.status().unwrap().applied_index;
        until(|| fitting.status().unwrap().applied_index >= applied).await;
        assert_eq!(fitting.read_local(&()).await, Ok(-29));
        assert_eq!(other.status().unwrap().applied_index, 0);
    });
}

#[test]
fn a_new_variant_is_refused_while_a_member_lacks_it() {
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(2));
        let config = |id: u64| super::upgrades::config(id, &members[..id as usize], parent.path());
        let leader = RaftNode::<Account<Appended>>::start(config(1))
            .await
            .unwrap();
        let old = RaftNode::<Account<First>>::start(config(2)).await.unwrap();
        leader.submit(&Appended::Add(100)).await.unwrap();
        leader.add_learner(2, &members[1].1).await.unwrap();
        assert_eq!(old.read(&()).await, Ok(100));
        let refund = Appended::Refund(5);
        for result in [leader.submit(&refund).await, leader.write(&refund).await] {
            let is_refused =
                matches!(&result, Err(RequestError::NotUpgraded(why)) if why.contains("node 2"));
            assert!(is_refused, "{result:?}");
        }
        leader.submit(&Appended::Withdraw(30)).await.unwrap();
        assert_eq!(old.read(&()).await, Ok(70));

        old.shutdown().await.unwrap();
        let new = RaftNode::<Account<Appended>>::start(config(2))
            .await
            .unwrap();
        super::upgrades::once_upgraded(|| new.submit(&refund)).await;
        assert_eq!(new.read(&()).await, Ok(75));
    });
}

#[test]
fn a_new_variant_is_not_forwarded_to_a_leader_that_lacks_it() {
    run(async {
        let (parent, members) = (tempfile::tempdir().unwrap(), addresses(2));
        let config = |id: u64| super::upgrades::config(id, &members[..id as usize], parent.path());
        let leader = RaftNode::<Account<First>>::start(config(1)).await.unwrap();
        let new = RaftNode::<Account<Appended>>::start(config(2))
            .await
            .unwrap();
        leader.submit(&First::Deposit(1)).await.unwrap();
        leader.add_learner(2, &members[1].1).await.unwrap();
        let result = new.submit(&Appended::Refund(5)).await;
        assert!(
            matches!(result, Err(RequestError::NotUpgraded(_))),
            "{result:?}"
        );
    });
}
