//! [`Interface`]: the types of the messages between a client and a replica.
//!
//! A replica's HELLO has a hash of its interface. A client that does not know that hash asks for the
//! interface on the same connection, so no call reaches a process whose types it has not compared.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use aqueduct_raft::internal::Schema;
use aqueduct_rpc::msg::tokio::RpcClient;
use aqueduct_rpc::msg::{Codec, Postcard, RpcError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::machine::StateMachine;
use crate::membership::MEMBERS_MAX;
use crate::replica::Rejection;
use crate::wire::{INTERFACE, READ};

/// In a replica's HELLO, the hash follows this start of the service name.
const SERVICE_PREFIX: &str = "chain types ";

/// The encoded schemas of the commands and responses, and of the queries and answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Interface([Bytes; 2]);

/// Whether writes, and whether reads, are understood, or else the difference.
type Verdict = [Result<(), String>; 2];

impl Interface {
    pub(crate) fn of<S: StateMachine>() -> Result<Self, String> {
        Ok(Interface([
            Schema::of::<(), S::Command, S::Response>().encode()?,
            Schema::of::<(), S::Query, S::Answer>().encode()?,
        ]))
    }

    /// Returns the service name in the HELLO of a replica with this interface.
    pub(crate) fn service(&self) -> String {
        let [writes, reads] = self.0.each_ref().map(|it| crc32c::crc32c(it));
        format!("{SERVICE_PREFIX}{writes:08x}{reads:08x}")
    }

    /// Checks that a member with this schema understands the commands, and this side its responses.
    pub(crate) fn check_commands(&self, theirs: &Schema) -> Result<(), String> {
        Schema::decode(&self.0[0])?.check_commands(theirs)
    }

    fn compare(&self, theirs: &Interface) -> Verdict {
        [0, 1]
            .map(|at| Schema::decode(&self.0[at])?.check_commands(&Schema::decode(&theirs.0[at])?))
    }
}

/// A client's interface, and how it compares with those that the client has met.
#[derive(Debug)]
pub(crate) struct Comparisons {
    own: Interface,
    own_service: String,
    /// Keyed by the service name. It holds at most one more than a chain has members.
    known: Mutex<BTreeMap<String, Verdict>>,
}

impl Comparisons {
    pub(crate) fn new(own: Interface) -> Self {
        Comparisons {
            own_service: own.service(),
            own,
            known: Mutex::default(),
        }
    }

    /// Checks that the replica at this connection has the types for a method. The inner error is the
    /// difference.
    pub(crate) async fn check(
        &self,
        replica: &RpcClient,
        method: u16,
    ) -> Result<Result<(), String>, RpcError> {
        let (service, at) = (replica.peer().service, usize::from(method == READ));
        if service == self.own_service || !service.starts_with(SERVICE_PREFIX) {
            return Ok(Ok(()));
        } else if let Some(verdict) = self.known().get(&service) {
            return Ok(verdict[at].clone());
        }
        let unknown = |why: String| RpcError::NotSent(format!("its types are unknown: {why}"));
        let response = replica.call(INTERFACE, Bytes::new()).await;
        let response = response.map_err(|it| unknown(it.to_string()))?;
        let theirs: Result<Interface, Rejection> =
            (Postcard.decode(&response)).map_err(|it| unknown(it.to_string()))?;
        let verdict = (self.own).compare(&theirs.map_err(|it| unknown(it.to_string()))?);
        let mut known = self.known();
        if known.len() > MEMBERS_MAX {
            known.pop_first();
        }
        known.insert(service, verdict.clone());
        Ok(verdict[at].clone())
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Verdict>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
