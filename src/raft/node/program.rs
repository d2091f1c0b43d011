//! [`Application`]: what a node tells its peers about its program, and requires of theirs.

use std::panic::AssertUnwindSafe;

use bytes::Bytes;
use tokio::sync::watch;

use super::entry::Stage;
use super::error::RequestError;
use crate::machine::Versions;
use crate::schema::Schema;
use crate::settings::Program;

#[derive(Debug)]
pub(super) struct Application {
    schema: Schema,
    encoded: Bytes,
    /// The stage of this node's state. A reader cannot leave it half updated.
    stage: AssertUnwindSafe<watch::Receiver<Stage>>,
}

impl Application {
    pub(super) fn new(schema: Schema, stage: watch::Receiver<Stage>) -> Result<Self, String> {
        Ok(Application {
            encoded: schema.encode()?,
            schema,
            stage: AssertUnwindSafe(stage),
        })
    }
}

impl Program for Application {
    fn schema(&self) -> Bytes {
        self.encoded.clone()
    }

    fn check_peer(&self, theirs: &Schema) -> Result<(), String> {
        if theirs.newest() < self.stage.borrow().version() {
            let runs = describe(theirs.newest());
            return Err(format!("it {runs}, which the cluster has left behind"));
        }
        self.schema.check_member(theirs)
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
