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

    fn check_peer(&self, theirs: Option<&Schema>) -> Result<(), String> {
        let limit = last_stage(theirs);
        if limit < *self.stage.borrow() {
            return Err(format!(
                "it {}, which the cluster has left behind",
                describe(limit)
            ));
        }
        theirs.map_or(Ok(()), |it| self.schema.check_member(it))
    }
}

/// Returns the last stage that the program with this schema can read.
pub(super) fn last_stage(schema: Option<&Schema>) -> Stage {
    schema.map_or(Stage::Bare, |it| Stage::Version(it.newest()))
}

/// Fails unless the leader, whose program has these versions, can read a stage.
pub(super) fn check_known(versions: &Versions, needs: Stage) -> Result<(), RequestError> {
    let limit = Stage::Version(versions.newest());
    match needs <= limit {
        true => Ok(()),
        false => Err(RequestError::NotUpgraded(format!(
            "the leader {}",
            describe(limit)
        ))),
    }
}

/// Returns what a node does whose program reads no later stage.
pub(super) fn describe(limit: Stage) -> String {
    match limit {
        Stage::Bare => "runs an earlier release of aqueduct".into(),
        Stage::Version(version) => format!("runs version {version} of the state machine"),
    }
}
