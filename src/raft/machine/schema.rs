//! [`Schema`]: the shapes of an application's replicated types.
//!
//! postcard stores neither names nor kinds of numbers, so changed types often decode old data without
//! an error, but as other values. A node therefore stores its schema, and compares it at each start
//! and with each member.

mod merge;
mod reader;
mod sample;
mod shape;
mod trace;

use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::merge::merge;
use self::shape::Shape;
use self::trace::trace;

/// The format version that precedes an encoded schema.
const FORMAT: u8 = 1;
/// The size limit of an encoded schema.
pub(crate) const SCHEMA_BYTES_MAX: usize = 1 << 20;

/// The types of each version of a state machine, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schema(Vec<Types>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Types {
    state: Shape,
    command: Shape,
    /// Only members and clients compare it, because a stored response is never read by a later build.
    response: Shape,
}

/// The versions of which a node has data. All other types are free to change.
#[derive(Clone, Copy, Debug)]
pub struct InUse {
    /// The version of the snapshot, if there is one.
    pub state: Option<usize>,
    /// The newest version that a command may have, if there is a log.
    pub commands: Option<usize>,
}

impl Schema {
    /// Traces the state, the command and the response of one version.
    pub fn of<S: DeserializeOwned, C: DeserializeOwned, R: DeserializeOwned>() -> Self {
        Schema(vec![Types {
            state: trace::<S>(),
            command: trace::<C>(),
            response: trace::<R>(),
        }])
    }

    /// Returns the number of the newest version.
    pub fn newest(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    /// Returns whether another program's commands have exactly the same shapes, in the versions that
    /// both have.
    pub fn has_commands_of(&self, theirs: &Schema) -> bool {
        let mut versions = self.0.iter().zip(&theirs.0);
        versions.all(|(ours, theirs)| ours.command.nodes == theirs.command.nodes)
    }

    /// Returns false if the program with this schema cannot decode a command of this version.
    pub fn may_read_command(&self, version: usize, command: &[u8]) -> bool {
        let types = self.0.get(version);
        types.is_none_or(|it| reader::may_read(&it.command, command))
    }

    /// Encodes the schema.
    ///
    /// # Errors
    /// If it exceeds 1 MiB.
    pub fn encode(&self) -> Result<Bytes, String> {
        let bytes = Postcard.encode_unchecked(&(FORMAT, self));
        let bytes = bytes.ok().filter(|it| it.len() <= SCHEMA_BYTES_MAX);
        bytes.ok_or_else(|| "the description of the replicated types exceeds 1 MiB".into())
    }

    /// Decodes a schema, which need not be trusted.
    ///
    /// # Errors
    /// If it is malformed, too large or of another format.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let schema = match bytes {
            [FORMAT, rest @ ..] if bytes.len() <= SCHEMA_BYTES_MAX => Postcard.decode(rest).ok(),
            [FORMAT, ..] | [] => None,
            [other, ..] => return Err(format!("this release cannot read types of format {other}")),
        };
        let is_valid = |it: &Types| {
            [&it.state, &it.command, &it.response]
                .into_iter()
                .all(Shape::is_valid)
        };
        let schema = schema.filter(|it: &Schema| !it.0.is_empty() && it.0.iter().all(is_valid));
        schema.ok_or_else(|| "the description of the types is malformed".into())
    }

    /// Checks that this program reads stored data as it was meant, and returns the encoded schema to
    /// store from now on. Data without a stored schema passes.
    ///
    /// # Errors
    /// The type that would be misread, and the difference.
    pub fn adopt(&self, stored: Option<&[u8]>, in_use: InUse) -> Result<Bytes, String> {
        let stored = stored.map(Schema::decode).transpose()?;
        let (mut merged, stored) = (self.clone(), stored.map_or(Vec::new(), |it| it.0));
        let misread = |why| format!("this program would misread the stored data: {why}");
        for (version, (ours, theirs)) in merged.0.iter_mut().zip(&stored).enumerate() {
            if in_use.state == Some(version) {
                ours.state = merge(&ours.state, &theirs.state).map_err(misread)?;
            }
            if Some(version) <= in_use.commands {
                ours.command = merge(&ours.command, &theirs.command).map_err(misread)?;
            }
        }
        merged.encode()
    }

    /// Checks that this program and a member read each other's data as they are meant.
    ///
    /// # Errors
    /// The type that would be misread, and the difference.
    pub fn check_member(&self, theirs: &Schema) -> Result<(), String> {
        self.check_commands(theirs)?;
        let mut versions = self.0.iter().zip(&theirs.0);
        versions.try_for_each(|(ours, theirs)| check(&ours.state, &theirs.state))
    }

    /// Like [`Schema::check_member`], for a client, which has no state.
    ///
    /// # Errors
    /// As [`Schema::check_member`].
    pub fn check_commands(&self, theirs: &Schema) -> Result<(), String> {
        let mut versions = self.0.iter().zip(&theirs.0);
        versions.try_for_each(|(ours, theirs)| {
            check(&ours.command, &theirs.command)?;
            check(&ours.response, &theirs.response)
        })
    }
}

/// Joins the schemas of consecutive versions.
impl FromIterator<Schema> for Schema {
    fn from_iter<I: IntoIterator<Item = Schema>>(versions: I) -> Self {
        Schema(versions.into_iter().flat_map(|it| it.0).collect())
    }
}

fn check(ours: &Shape, theirs: &Shape) -> Result<(), String> {
    let merged = merge(ours, theirs).and_then(|_| {
        let reverse = merge(theirs, ours).map(drop);
        reverse.map_err(|why| why.replace("this program", "that member"))
    });
    merged.map_err(|why| format!("this program and that member have different types: {why}"))
}

#[cfg(test)]
mod changes;
#[cfg(test)]
mod tests;
