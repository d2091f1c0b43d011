//! The application's state machine without its type, so that openraft is compiled only once.

use std::any::Any;
use std::sync::Arc;

use aqueduct_rpc::internal::{Fingerprint, decode_accepted};
use aqueduct_rpc::msg::{Codec, CodecError, Postcard};
use bytes::Bytes;

use super::StateMachine;
use crate::machine::digest::Digest;
use crate::machine::query::Queries;
use crate::machine::schema::Schema;

/// An encoded response, or the reason why it has no readable encoding.
pub(crate) type Response = Result<Bytes, String>;

/// A [`StateMachine`] whose commands and responses are encoded.
pub trait Machine: Any + Send {
    /// Decodes and applies the command at `index`.
    fn apply_encoded(&mut self, index: u64, command: &[u8]) -> Result<Response, CodecError>;

    /// Clones the state.
    fn duplicate(&self) -> Box<dyn Machine>;

    /// Hashes the state as a snapshot would restore it, unless it could not be read back. So a type may
    /// normalize its values when it decodes them.
    fn digest(self: Box<Self>) -> Option<Digest>;

    /// Encodes the state, unless it could not be read back.
    fn encode(self: Box<Self>) -> Result<Bytes, CodecError>;
}

impl<S: StateMachine> Machine for S {
    fn apply_encoded(&mut self, index: u64, command: &[u8]) -> Result<Response, CodecError> {
        let response = self.apply(index, decode_accepted(command)?);
        Ok(Postcard.encode(&response).map_err(|it| it.to_string()))
    }

    fn duplicate(&self) -> Box<dyn Machine> {
        Box::new(self.clone())
    }

    fn digest(self: Box<Self>) -> Option<Digest> {
        Digest::of(&read_back(self).ok()?.1)
    }

    fn encode(self: Box<Self>) -> Result<Bytes, CodecError> {
        read_back(self).map(|it| it.0)
    }
}

/// Returns the encoding of a state, and the state that it decodes to.
fn read_back<S: StateMachine>(state: Box<S>) -> Result<(Bytes, S), CodecError> {
    let (fingerprint, bytes) = (Fingerprint::of(&state)?, Postcard.encode_unchecked(&state)?);
    // Make room for the decoded copy.
    drop(state);
    let decoded = fingerprint.verify(decode_accepted(&bytes))?;
    Ok((bytes, decoded))
}

type Decode = fn(&[u8]) -> Result<Box<dyn Machine>, CodecError>;
pub(super) type Convert = Arc<dyn Fn(Box<dyn Machine>) -> Box<dyn Machine> + Send + Sync>;

/// The functions of one version of a state machine.
#[derive(Clone)]
pub(crate) struct Version {
    pub(crate) default: fn() -> Box<dyn Machine>,
    pub(crate) decode: Decode,
    /// Fails unless the bytes are a new command of this version.
    pub(crate) check_command: fn(&[u8]) -> Result<(), CodecError>,
    pub(crate) queries: Arc<Queries>,
    schema: fn() -> Schema,
}

/// A state machine and all its earlier versions, which are numbered from 0.
#[derive(Clone)]
pub(crate) struct Versions {
    pub(crate) name: &'static str,
    all: Vec<Version>,
    /// Each turns the state of the version with its number into that of the next.
    conversions: Vec<Convert>,
}

impl Versions {
    pub(crate) fn of<S: StateMachine>() -> Self {
        let (mut all, mut conversions) = (Vec::new(), Vec::new());
        if let Some(previous) = S::previous() {
            let (earlier, convert) = previous.0.versions();
            (all, conversions) = (earlier.all, earlier.conversions);
            conversions.push(convert);
        }
        all.push(Version {
            default: || Box::new(S::default()),
            decode: |bytes| Ok(Box::new(decode_accepted::<S>(bytes)?)),
            check_command: |bytes| Postcard.decode::<S::Command>(bytes).map(drop),
            queries: Arc::new(Queries::of::<S>()),
            schema: Schema::of::<S, S::Command, S::Response>,
        });
        Versions {
            name: S::NAME,
            all,
            conversions,
        }
    }

    pub(crate) fn first(&self) -> &Version {
        &self.all[0]
    }

    pub(crate) fn newest(&self) -> usize {
        self.conversions.len()
    }

    pub(crate) fn get(&self, number: usize) -> Result<&Version, String> {
        let (name, newest) = (self.name, self.newest());
        self.all.get(number).ok_or_else(|| {
            format!("the data has version {number} of {name:?}, and this program only {newest}")
        })
    }

    /// Converts the state of the version `from`. Both versions must exist.
    pub(crate) fn convert(
        &self,
        machine: Box<dyn Machine>,
        from: usize,
        to: usize,
    ) -> Box<dyn Machine> {
        let conversions = self.conversions[from..to].iter();
        conversions.fold(machine, |machine, convert| convert(machine))
    }

    pub(crate) fn schema(&self) -> Schema {
        self.all.iter().map(|it| (it.schema)()).collect()
    }
}
