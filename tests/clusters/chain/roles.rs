//! Every role against every method of the store, Raft and a replica.
//!
//! The servers make client certificates optional, so a caller can also have no key.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::msg::tokio::RpcClient;
use aqueduct::msg::{self, Hello, Postcard, RpcError};
use aqueduct::tokio::{Endpoint, Stream};
use aqueduct_chain::internal::Frame;
use aqueduct_chain::{Chain, ChainNode, NodeConfig, Store};
use aqueduct_kv::internal::KvTypes;
use aqueduct_kv::{Consistency, KvClient, KvNode};
use aqueduct_raft::PeerIdentity;
use aqueduct_raft::internal::WIRE_VERSION;
use aqueduct_secure::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use aqueduct_secure::rustls::server::WebPkiClientVerifier;
use aqueduct_secure::rustls::{ClientConfig, RootCertStore, ServerConfig};
use aqueduct_secure::{PeerKey, Security, default_provider};
use aqueduct_testkit::tier;
use bytes::Bytes;
use openraft::Vote;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::SnapshotMetaOf;
use tokio::task::JoinSet;

use self::Role::{Admin, Anonymous, NamedNode, OtherNode, Reader, Unlisted, Untrusted};
use crate::chain::cluster::{CHAIN, CLUSTER, endpoint, run};

/// The callers, from the fewest rights to the most. Each claims to be node 2 in its HELLO.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Role {
    /// TLS refuses its certificate.
    Untrusted,
    /// It has no certificate.
    Anonymous,
    Reader,
    /// TLS trusts its certificate, which has no role.
    Unlisted,
    Admin,
    /// Node 1 of the store, and replica 1, the tail. These are the servers that the test calls.
    OtherNode,
    /// Node 2, and replica 2, the head.
    NamedNode,
}

const ROLES: [Role; 7] = [
    Untrusted, Anonymous, Reader, Unlisted, Admin, OtherNode, NamedNode,
];

/// A method's number and name, and the lowest role that may call it.
type Method = (u16, &'static str, Role);

const NODE_METHODS: &[Method] = &[
    (0x0101, "APPEND", NamedNode),
    (0x0102, "VOTE", NamedNode),
    (0x0104, "SNAPSHOT", NamedNode),
    (0x0105, "PRE_VOTE", NamedNode),
    (0x0108, "IDENTIFY", NamedNode),
    (0x0109, "CAMPAIGN", NamedNode),
    (0x010a, "RESERVE", NamedNode),
    (0x010b, "APPEND_AHEAD", NamedNode),
    (0x010d, "REMOVAL", NamedNode),
    (0x010e, "RELEASED_VOTE", NamedNode),
    (0x010f, "TIME_SYNC", NamedNode),
    (0x0200, "WRITE", Unlisted),
    (0x0201, "READ", Reader),
    (0x0202, "READ_INDEX", Reader),
    (0x0203, "RENEW", Unlisted),
    (0x0204, "WATCH", Reader),
    (0x0205, "STATUS", Reader),
    (0x0206, "MEMBERS", Admin),
    (0x0207, "LEADER", Reader),
    (0x0208, "REPORT", Reader),
    (0x0209, "BACKUP", Admin),
    (0x020a, "MEMBER_STATE", Admin),
    (0x0280, "forwarded WRITE", Unlisted),
    (0x0283, "forwarded RENEW", Unlisted),
    (0x0286, "forwarded MEMBERS", Admin),
    (0x028a, "forwarded MEMBER_STATE", Admin),
];

/// A chain has no reader or administrator roles, so it treats those of the store as ordinary
/// clients.
const REPLICA_METHODS: &[Method] = &[
    (1, "WRITE", Reader),
    (2, "READ", Reader),
    (3, "VERSION", Reader),
    (4, "STATUS", Reader),
    (6, "LINK", NamedNode),
    (7, "REACH", OtherNode),
    (8, "INTERFACE", Reader),
    (11, "COMPARE", OtherNode),
];

const CALLERS: u16 = 64;

const REFUSALS: [&str; 5] = [
    "needs a client key",
    "may only read",
    "needs an administrator's key",
    "key does not belong",
    "only the predecessor's key",
];

/// A certificate and its private key for each role.
struct Keys([(CertificateDer<'static>, Vec<u8>); ROLES.len()]);

/// Returns four certificates that trust each other, each with the configuration of its holder.
pub(crate) fn certified() -> Vec<(PeerKey, Config)> {
    let (keys, roles) = (Keys::new(), ROLES.into_iter().rev().take(4));
    roles
        .map(|role| (keys.of(role), keys.config(role)))
        .collect()
}

impl Keys {
    fn new() -> Self {
        Keys(ROLES.map(|_| {
            let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
            let key = issued.signing_key.serialize_der();
            (issued.cert.der().clone(), key)
        }))
    }

    fn of(&self, role: Role) -> PeerKey {
        PeerKey::from_der(&self.0[role as usize].0)
    }

    fn of_nodes(&self) -> Vec<(u64, PeerKey)> {
        vec![(1, self.of(OtherNode)), (2, self.of(NamedNode))]
    }

    fn config(&self, role: Role) -> Config {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0[1..].iter().map(|it| it.0.clone()));
        let (roots, (certificate, key)) = (Arc::new(roots), &self.0[role as usize]);
        let chain = || vec![certificate.clone()];
        let key = || PrivatePkcs8KeyDer::from(key.clone()).into();
        let client = ClientConfig::builder_with_provider(default_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(Arc::clone(&roots));
        let client = match role {
            Anonymous => client.with_no_client_auth(),
            _ => client.with_client_auth_cert(chain(), key()).unwrap(),
        };
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, default_provider());
        let server = ServerConfig::builder_with_provider(default_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.allow_unauthenticated().build().unwrap())
            .with_single_cert(chain(), key());
        let security = Security::client(client, "localhost".try_into().unwrap());
        Config::new().with_security(security.and_server(server.unwrap()))
    }

    async fn endpoint(&self, role: Role) -> (Endpoint, String) {
        let builder = Endpoint::builder().config(self.config(role));
        let endpoint = Endpoint::bind_with("127.0.0.1:0", builder).await.unwrap();
        let address = endpoint.local_addr().unwrap().to_string();
        (endpoint, address)
    }

    /// Starts a cluster of node 1, and waits until it leads.
    async fn store(&self, directory: &Path) -> (KvNode, KvClient, String) {
        let (endpoint, address) = self.endpoint(OtherNode).await;
        let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, 1, directory.join("kv"));
        config.access.nodes = self.of_nodes();
        config.access.admins = vec![self.of(Admin)];
        config.access.readers = vec![self.of(Reader)];
        let node = KvNode::start(endpoint, config).await.unwrap();
        let members = [(1, address.clone())].into();
        node.initialize(members).await.unwrap();
        let mut config = aqueduct_kv::ClientConfig::new(CLUSTER);
        config.transport = self.config(Unlisted);
        let client = KvClient::connect(vec![address.clone()], config).await;
        let client = client.unwrap();
        client.put("color", "red").await.unwrap();
        (node, client, address)
    }

    async fn connect(&self, role: Role, address: &str, wire: u16) -> Option<RpcClient> {
        let hello = Hello {
            cluster: CLUSTER,
            node: PeerIdentity::of(CLUSTER, &2_u64).unwrap().node,
            wire,
            ..Hello::default()
        };
        let stream = Stream::connect_with(address, &self.config(role)).await;
        let client = RpcClient::over(stream.ok()?, hello, msg::ClientConfig::default());
        client.await.ok()
    }

    /// Checks that a server has exactly these methods, and admits exactly these roles to them.
    async fn check(&self, address: &str, wire: u16, methods: &[Method], body: Bytes) {
        let mut wrong = Vec::new();
        for role in ROLES {
            let client = self.connect(role, address, wire).await;
            assert_eq!(client.is_none(), role == Untrusted, "{role:?}");
            let Some(client) = client else { continue };
            for &(method, name, lowest) in methods {
                let response = call(&client, method, body.clone()).await;
                if REFUSALS.iter().any(|it| response.contains(it)) != (role < lowest) {
                    wrong.push(format!("{role:?} calls {name}: {response:?}"));
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");

        let client = self.connect(NamedNode, address, wire).await.unwrap();
        // On a busy machine, 65,536 round trips in a row would outlast the test's timeout.
        let mut callers = JoinSet::new();
        for first in 0..CALLERS {
            let client = client.clone();
            callers.spawn(async move {
                let mut known = Vec::new();
                for method in (first..=tier(0x03ff, u16::MAX)).step_by(CALLERS.into()) {
                    let response = call(&client, method, Bytes::new()).await;
                    if !response.contains("unknown method") && !response.contains("no such method")
                    {
                        known.push(method);
                    }
                }
                known
            });
        }
        let mut known = callers.join_all().await.concat();
        known.sort_unstable();
        assert_eq!(known, Vec::from_iter(methods.iter().map(|it| it.0)));
    }
}

/// Returns the server's response or status as text.
async fn call(client: &RpcClient, method: u16, body: Bytes) -> String {
    match client.call(method, body).await {
        Ok(response) => String::from_utf8_lossy(&response).into_owned(),
        Err(RpcError::Remote(status)) => status.text,
        Err(error) => panic!("method {method:#06x} has no response: {error}"),
    }
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    Postcard.encode_unchecked(value).unwrap().to_vec()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

#[test]
fn each_role_reaches_exactly_its_node_methods() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_node, _client, address) = keys.store(directory.path()).await;
        let wire = WIRE_VERSION;
        keys.check(&address, wire, NODE_METHODS, Bytes::new()).await;
    });
}

#[test]
fn each_role_reaches_exactly_its_replica_methods() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_node, kv, control) = keys.store(directory.path()).await;
        let mut replicas = Vec::new();
        for (role, id) in [(NamedNode, 2), (OtherNode, 1)] {
            let (endpoint, address) = keys.endpoint(role).await;
            let directory = directory.path().join(id.to_string());
            let mut config = NodeConfig::new(CLUSTER, vec![control.clone()], CHAIN, id, directory);
            (config.replica_keys, config.control_transport) = (keys.of_nodes(), keys.config(role));
            config.lease = Duration::from_secs(30);
            let replica = ChainNode::<Store>::start(endpoint, config).await.unwrap();
            replica.serving().await.unwrap();
            replicas.push((replica, address));
        }
        let record = kv.get("chain/test/config", Consistency::Linearizable).await;
        let Chain { id, epoch, .. } = Chain::decode(&record.unwrap().unwrap().value).unwrap();
        // LINK looks for the predecessor only after this frame.
        let open = with_length(&encode(&Frame::Open { chain: id, epoch }));
        let tail = &replicas[1].1;
        keys.check(tail, 0x4301, REPLICA_METHODS, open.into()).await;

        // A client is refused at once, and cannot make the replica wait for an epoch.
        let epoch = u64::MAX;
        let open = with_length(&encode(&Frame::Open { chain: id, epoch }));
        let client = keys.connect(Unlisted, tail, 0x4301).await.unwrap();
        let response = call(&client, 6, open.into()).await;
        assert!(response.contains("predecessor's key"), "{response}");
    });
}

/// Returns a Raft request in the name of a node, if the method's requests carry a vote.
fn request_of(node: u64, method: &str) -> Option<Vec<u8>> {
    // The vote is from a past term, so a request that is admitted changes nothing.
    let (vote, meta) = (Vote::new(0, node), SnapshotMetaOf::<KvTypes>::default());
    Some(match method {
        "APPEND" | "APPEND_AHEAD" => encode(&AppendEntriesRequest::<KvTypes> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        }),
        "VOTE" | "PRE_VOTE" => encode(&(vote, None::<()>)),
        "RELEASED_VOTE" => encode(&(vote, None::<()>, vote)),
        "SNAPSHOT" => with_length(&encode(&(vote, meta))),
        "CAMPAIGN" => encode(&(vote, 1_u8)),
        "IDENTIFY" | "RESERVE" | "REMOVAL" | "TIME_SYNC" => return None,
        _ => panic!("say whether {method} carries a vote"),
    })
}

#[test]
fn a_node_cannot_use_the_vote_of_another() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_node, _client, address) = keys.store(directory.path()).await;
        let wire = WIRE_VERSION;
        let client = keys.connect(NamedNode, &address, wire).await.unwrap();
        let head = [&0_u64.to_be_bytes()[..], &wire.to_be_bytes()].concat();
        for &(method, name, _) in NODE_METHODS.iter().filter(|it| it.0 >> 8 == 1) {
            for node in [1, 2, 3] {
                let Some(request) = request_of(node, name) else {
                    continue;
                };
                let response = call(&client, method, [&head[..], &request].concat().into()).await;
                let is_right = match node {
                    2 => response.starts_with('\0'),
                    _ => response.contains("the vote names another node"),
                };
                assert!(is_right, "{name} as node {node}: {response:?}");
            }
        }
    });
}

#[test]
fn nodes_with_their_own_keys_replicate_and_read() {
    run(async {
        let (keys, directory) = (Keys::new(), tempfile::tempdir().unwrap());
        let (_first, _client, address) = keys.store(directory.path()).await;
        let (endpoint, follower) = keys.endpoint(NamedNode).await;
        let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, 2, directory.path().join("2"));
        config.access.nodes = keys.of_nodes();
        let _second = KvNode::start(endpoint, config).await.unwrap();
        let mut config = aqueduct_kv::ClientConfig::new(CLUSTER);
        config.transport = keys.config(Admin);
        let admin = KvClient::connect(vec![address], config).await.unwrap();
        admin.add_learner(2, &follower).await.unwrap();
        admin.change_membership(vec![1, 2]).await.unwrap();

        // The follower asks the leader for a read index.
        let client = keys.connect(Reader, &follower, WIRE_VERSION).await;
        let read = encode(&(Consistency::Linearizable, 0_u8, "color"));
        let response = call(&client.unwrap(), 0x0201, read.into()).await;
        assert!(response.contains("\x05color\x03red"), "{response:?}");
    });
}

#[test]
fn a_plaintext_node_does_not_ignore_roles() {
    run(async {
        let (key, directory) = (PeerKey::from_der(b"key"), tempfile::tempdir().unwrap());
        for (admins, readers) in [(vec![key.clone()], vec![]), (vec![], vec![key])] {
            let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, 1, directory.path());
            (config.access.admins, config.access.readers) = (admins, readers);
            let error = KvNode::start(endpoint().await, config).await.unwrap_err();
            assert!(error.to_string().contains("secure endpoint"), "{error}");
        }
    });
}
