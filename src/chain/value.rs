//! The format of a chain's values in the control plane: a version byte, followed by postcard.

use aqueduct_rpc::msg::{Codec, Postcard};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::FormatError;

const VERSION: u8 = 1;

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let encoded = Postcard.encode_unchecked(&(VERSION, value));
    encoded.expect("postcard encodes numbers, strings and lists")
}

/// Parses a value.
///
/// # Errors
/// If it is corrupt or has another version.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    match bytes {
        [VERSION, rest @ ..] => Postcard.decode(rest).map_err(FormatError::invalid),
        [other, ..] => Err(FormatError::Version(*other)),
        [] => Err(FormatError::invalid("it is empty")),
    }
}
