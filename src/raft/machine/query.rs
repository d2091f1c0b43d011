//! Answers a query from a state of any version, for this node's application or for another member's.

use std::any::Any;
use std::sync::LazyLock;

use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::schema::Schema;
use super::{COMMAND_BYTES_MAX, StateMachine};

/// A query that a member passes to its leader. Its encoding is sent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PassedQuery {
    /// The version of the state machine that it is meant for.
    pub(crate) version: usize,
    /// The encoded schema of the query and its answer. The schema of a member lacks these types.
    pub(crate) types: Bytes,
    pub(crate) encoded: Bytes,
}

/// The queries of one version of a state machine, without their types.
pub(crate) struct Queries {
    /// Most programs never pass a query on, so the types are traced only on demand.
    types: LazyLock<Result<Bytes, String>>,
    answer: AnswerEncoded,
}

/// Like [`answer`], with an encoded query and an encoded answer.
type AnswerEncoded = fn(&dyn Any, bool, &[u8]) -> Result<Option<Bytes>, CodecError>;

/// Answers from a state of the version of `S`, if it `is_current`, or else from an earlier one if that
/// is possible.
pub(crate) fn answer<S: StateMachine>(
    state: &dyn Any,
    is_current: bool,
    query: &S::Query,
) -> Option<S::Answer> {
    match is_current {
        true => state.downcast_ref().map(|it: &S| it.query(query)),
        false => S::previous().and_then(|it| it.0.query(state, query)),
    }
}

impl Queries {
    pub(super) fn of<S: StateMachine>() -> Self {
        Queries {
            types: LazyLock::new(|| Schema::of::<(), S::Query, S::Answer>().encode()),
            answer: |state, is_current, query| {
                let answer = answer::<S>(state, is_current, &Postcard.decode(query)?);
                let encode = |it| Postcard.encode_within(&it, COMMAND_BYTES_MAX);
                answer.map(encode).transpose()
            },
        }
    }

    /// Returns the value for [`PassedQuery::types`].
    pub(crate) fn types(&self) -> Result<Bytes, String> {
        self.types.clone()
    }

    /// Fails if either program would misread the other's query or answer.
    pub(crate) fn check_types(&self, query: &PassedQuery) -> Result<(), String> {
        match self.types()? {
            ours if ours == query.types => Ok(()),
            ours => Schema::decode(&ours)?.check_commands(&Schema::decode(&query.types)?),
        }
    }

    /// Like [`answer`], for a query whose types have been [checked](Queries::check_types).
    pub(crate) fn answer(
        &self,
        state: &dyn Any,
        version: usize,
        query: &PassedQuery,
    ) -> Result<Option<Bytes>, CodecError> {
        (self.answer)(state, version == query.version, &query.encoded)
    }
}
