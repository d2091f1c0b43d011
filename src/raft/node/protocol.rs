//! The calls with which a member hands a request to its leader (`docs/spec/WIRE.md`, section 17).

use aqueduct_rpc::msg::{Codec, Postcard, code};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entry::{Entry, Operation, Outcome, Payload, Stage};
use super::error::RequestError;
use super::program::check_known;
use super::state::State;
use crate::machine::query::PassedQuery;
use crate::machine::schema::SCHEMA_BYTES_MAX;
use crate::machine::{COMMAND_BYTES_MAX, StateMachine, Versions};

/// Takes an [`Operation`], and returns a [`Reply`] of its [`Outcome`].
pub(super) const PROPOSE: u16 = 0x0300;
/// Takes the [`Stage`] that a read needs, and returns a [`Reply`] of the index to wait for.
pub(super) const READ_INDEX: u16 = 0x0301;
/// Takes nothing, and returns a [`Survivor`](crate::directory::restore::Survivor). Any node serves it.
pub(super) const STATUS: u16 = 0x0302;
/// Takes the caller's [`Checksums`](crate::machine::audit::Checksums), and returns the leader's
/// [`Split`](crate::machine::audit::Split).
pub(super) const COMPARE: u16 = 0x0306;
/// Takes the [`Stage`] that a read needs and a [`PassedQuery`], and returns a [`Reply`] of the encoded
/// answer. That is `None` if the state's version cannot answer.
pub(super) const QUERY: u16 = 0x0307;

/// The status code with which a leader refuses [`PROPOSE`] after it has waited for room in vain.
pub(super) const WINDOW_FULL: u16 = code::APPLICATION;

/// The size limit of a request, which fits the largest query with its types.
pub(super) const REQUEST_BYTES_MAX: usize = COMMAND_BYTES_MAX + SCHEMA_BYTES_MAX + 128;

pub(super) type Reply<T> = Result<T, Rejection>;

/// A [`RequestError`] as the forwarding node sees it.
#[derive(Serialize, Deserialize)]
pub(super) enum Rejection {
    Unavailable(String),
    Unknown(String),
    Invalid(String),
    NotUpgraded(String),
}

impl From<RequestError> for Rejection {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Unavailable(why) => Rejection::Unavailable(why),
            RequestError::Unknown(why) | RequestError::UnreadableResponse(why) => {
                Rejection::Unknown(why)
            }
            RequestError::Invalid(why) => Rejection::Invalid(why),
            RequestError::NotUpgraded(why) => Rejection::NotUpgraded(why),
            RequestError::NotLeader(_) | RequestError::Stopped(_) => {
                Rejection::Unavailable("the leader has stopped or changed".into())
            }
        }
    }
}

impl From<Rejection> for RequestError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Unavailable(why) => RequestError::Unavailable(why),
            Rejection::Unknown(why) => RequestError::Unknown(why),
            Rejection::Invalid(why) => RequestError::Invalid(why),
            Rejection::NotUpgraded(why) => RequestError::NotUpgraded(why),
        }
    }
}

/// Decodes a request of [`PROPOSE`], and refuses one whose entry would stop this node.
pub(super) fn parse_proposal(versions: &Versions, body: &[u8]) -> Result<Payload, RequestError> {
    let invalid =
        |why| RequestError::Invalid(format!("the leader cannot decode the command: {why}"));
    let operation = Postcard.decode(body).map_err(invalid)?;
    match &operation {
        Operation::Open(_) => {}
        Operation::Command(command) => {
            if command.encoded.len() > COMMAND_BYTES_MAX {
                return Err(RequestError::Invalid("the command exceeds 4 MiB".into()));
            }
            check_known(versions, Stage::Version(command.version))?;
            let version = versions
                .get(command.version)
                .map_err(RequestError::Invalid)?;
            (version.check_command)(&command.encoded).map_err(invalid)?;
        }
        Operation::Upgrade(_) => {
            return Err(RequestError::Invalid("only the leader upgrades".into()));
        }
    }
    Ok(Payload::V1(operation))
}

/// Answers a request of [`QUERY`]. This runs the application's code.
pub(super) fn answer_query(
    versions: &Versions,
    state: &State,
    query: &PassedQuery,
) -> Result<Option<Bytes>, RequestError> {
    let other_program = |why| RequestError::NotUpgraded(format!("the leader cannot answer: {why}"));
    let queries = &versions.get(query.version).map_err(other_program)?.queries;
    queries.check_types(query).map_err(other_program)?;
    let answer = queries.answer(&*state.machine, state.stage.version(), query);
    answer.map_err(RequestError::not_passed)
}

/// Applies each proposal that a leader would accept, and answers each query, for the fuzzer.
///
/// # Panics
/// If such a proposal cannot be applied.
pub fn apply_proposals<'a, S: StateMachine>(proposals: impl Iterator<Item = &'a [u8]>) {
    let versions = Versions::of::<S>();
    let (mut state, mut log_id) = (
        State::new(&versions),
        crate::types::leader_mode::log_id(0, 0, 0),
    );
    for body in proposals {
        let _ = (
            Postcard.decode::<Reply<Outcome>>(body),
            Postcard.decode::<Stage>(body),
        );
        if let Ok((_, query)) = Postcard.decode::<(Stage, PassedQuery)>(body) {
            let _ = answer_query(&versions, &state, &query);
        }
        if let Ok(payload) = parse_proposal(&versions, body) {
            log_id.index += 1;
            let applied = state.apply(&versions, Entry { log_id, payload });
            applied.expect("an accepted proposal can be applied");
        }
    }
}
