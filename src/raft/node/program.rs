//! [`Application`]: what a node tells its peers about its program, and requires of theirs.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use tokio::sync::watch;

use super::entry::{Payload, Stage};
use super::error::RequestError;
use crate::machine::Versions;
use crate::machine::schema::Schema;
use crate::net::settings::Program;

#[derive(Debug)]
pub(super) struct Application {
    schema: Schema,
    encoded: Bytes,
    /// The stage of this node's state. A reader cannot leave it half updated.
    stage: AssertUnwindSafe<watch::Receiver<Stage>>,
    /// The schema of each peer whose commands differed when this node last connected to it.
    different: Mutex<BTreeMap<u64, Arc<Schema>>>,
}

impl Application {
    pub(super) fn new(schema: Schema, stage: watch::Receiver<Stage>) -> Result<Self, String> {
        Ok(Application {
            encoded: schema.encode()?,
            schema,
            stage: AssertUnwindSafe(stage),
            different: Mutex::default(),
        })
    }

    /// Fails if a peer for which `is_concerned` holds could not decode the entry, and would stop at it.
    pub(super) fn check_readers(
        &self,
        payload: &Payload,
        is_concerned: impl Fn(u64) -> bool,
    ) -> Result<(), RequestError> {
        let Some((version, command)) = payload.command() else {
            return Ok(());
        };
        let different = self.different().clone();
        for (id, schema) in different {
            if is_concerned(id) && !schema.may_read_command(version, command) {
                let why =
                    format!("node {id} lacks a variant of this command, or has a narrower integer");
                return Err(RequestError::NotUpgraded(why));
            }
        }
        Ok(())
    }

    fn different(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Schema>>> {
        self.different
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Program for Application {
    fn schema(&self) -> Bytes {
        self.encoded.clone()
    }

    fn check_peer(&self, peer: &[u8], theirs: Schema) -> Result<(), String> {
        if theirs.newest() < self.stage.borrow().version() {
            let runs = describe(theirs.newest());
            return Err(format!("it {runs}, which the cluster has left behind"));
        }
        self.schema.check_member(&theirs)?;
        let id = Postcard.decode(peer).map_err(|it| it.to_string())?;
        match self.schema.has_commands_of(&theirs) {
            true => self.different().remove(&id),
            false => self.different().insert(id, Arc::new(theirs)),
        };
        Ok(())
    }
}

/// Fails unless the leader, whose program has these versions, can read a stage.
pub(super) fn check_known(versions: &Versions, needs: Stage) -> Result<(), RequestError> {
    match needs.version() <= versions.newest() {
        true => Ok(()),
        false => Err(RequestError::NotUpgraded(format!(
            "the leader {}",
            describe(versions.newest())
        ))),
    }
}

/// Returns what a node does whose program has no later version.
pub(super) fn describe(version: usize) -> String {
    format!("runs version {version} of the state machine")
}
