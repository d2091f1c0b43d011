//! Several Raft groups behind one listener.

use aqueduct::msg::ServerConfig;
use aqueduct::msg::tokio::RpcServer;
use aqueduct::tokio::{Endpoint, Listener};
use aqueduct_raft::RaftNet;
use openraft::Vote;

use super::{heartbeat, peer_at};
use crate::raft::faulty_disk::FaultyDisk;
use crate::raft::node::{Cuts, Node};
use crate::raft::{Types, block_on, identity};

#[test]
fn group_is_served_only_between_its_addition_and_removal() {
    block_on(async {
        let cuts = Cuts::default();
        let start = || Node::start_with(2, None, FaultyDisk::default(), &cuts, false);
        let (first, second) = (start().await, start().await);
        let service = first.net.service(first.raft.clone());
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::bind("127.0.0.1:0").await.unwrap();
        let net = RaftNet::<Types>::builder(endpoint, identity(1))
            .group(7)
            .build()
            .unwrap();
        let mut peer = peer_at(&net, listener.local_addr().unwrap()).await;
        let server =
            RpcServer::with_service(first.net.hello(), ServerConfig::default(), service.clone());
        tokio::spawn(async move { server.serve(&listener).await });

        let before = heartbeat(&mut peer).await.unwrap_err();
        service.add_group(7, second.raft.clone());
        assert!(heartbeat(&mut peer).await.unwrap().is_ok());
        service.remove_group(7);
        for error in [before, heartbeat(&mut peer).await.unwrap_err()] {
            assert!(
                error.to_string().contains("unknown Raft group 7"),
                "{error}"
            );
        }
        for (node, vote) in [
            (first, Vote::new(0, 2)),
            (second, Vote::new_committed(1, 1)),
        ] {
            assert_eq!(
                node.raft
                    .with_raft_state(|it| *it.vote_ref())
                    .await
                    .unwrap(),
                vote
            );
        }
    });
}
