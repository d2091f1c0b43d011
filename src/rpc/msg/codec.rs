//! Serialization of bodies with postcard or JSON.

mod depth;
pub(crate) mod fingerprint;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::depth::{DEPTH_MAX, too_deep};
use self::fingerprint::{Fingerprint, too_large};
use super::error::{RpcError, Status, code};

/// An encoding or decoding error.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodecError {
    /// The value could not be encoded.
    #[error("{0}")]
    Encode(String),
    /// The bytes are not a valid value of the type.
    #[error("{0}")]
    Decode(String),
}

impl CodecError {
    #[doc(hidden)]
    pub fn new(what: &str) -> Self {
        CodecError::Decode(what.to_owned())
    }

    fn encode(error: impl ToString) -> Self {
        CodecError::Encode(error.to_string())
    }

    fn decode(error: impl ToString) -> Self {
        CodecError::Decode(error.to_string())
    }
}

/// A serialization format for bodies.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::msg::{Codec, Json, Postcard};
///
/// let value = (7_u32, "seven".to_owned());
/// assert_eq!(&Json.encode(&value)?[..], br#"[7,"seven"]"#);
/// assert_eq!(Postcard.encode(&value)?.len(), 7);
/// assert_eq!(Postcard.decode::<(u32, String)>(&Postcard.encode(&value)?)?, value);
/// # Ok::<(), aqueduct::msg::CodecError>(())
/// ```
pub trait Codec {
    /// Encodes a value.
    ///
    /// [`Postcard`] and [`Json`] then decode it, and fail unless that gives the same value. They
    /// compare what the two values serialize, so a field with `#[serde(skip)]` is not compared. They
    /// ignore the order within a collection, and let a type normalize a text that is not empty, as a
    /// decimal does with "-0.00". For a borrowed value, use their `encode_unchecked`.
    ///
    /// ```
    /// # use aqueduct_rpc as aqueduct;
    /// use aqueduct::msg::{Codec, Json, Postcard};
    ///
    /// assert!(Postcard.encode(&serde_json::json!([1, 2])).is_err());
    /// assert!(Json.encode(&Some(f64::INFINITY)).is_err());
    /// assert_eq!(&Json.encode_unchecked("borrowed")?[..], br#""borrowed""#);
    /// # Ok::<(), aqueduct::msg::CodecError>(())
    /// ```
    ///
    /// # Errors
    /// [`CodecError::Encode`], which names the likely cause.
    fn encode<T: Serialize + DeserializeOwned>(&self, value: &T) -> Result<Bytes, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// If the bytes are not a valid value, or there are trailing bytes after the value.
    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, CodecError>;
}

/// The compact postcard format. Both sides must use the same types.
///
/// It stores neither field names nor type tags. It therefore cannot carry a `serde_json::Value`,
/// a type with serde's `skip_serializing_if`, `untagged` or `tag`, or a variant that is declared
/// after a skipped one. [`Codec::encode`] refuses such values.
///
/// It decodes at most 256 levels of nesting, so that a recursive type cannot overflow the stack.
/// Each struct, tuple, collection, `Some` and enum variant with data is one level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Postcard;

/// The JSON format.
///
/// It cannot carry a number that is not finite, `Some(None)`, or a value that is nested 128 levels
/// deep. [`Codec::encode`] refuses such values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Json;

impl Postcard {
    /// Encodes a value without decoding it, so the value may borrow. If postcard cannot carry the
    /// value, **the receiver may read another one**.
    ///
    /// # Errors
    /// If serialization fails.
    pub fn encode_unchecked<T: Serialize + ?Sized>(&self, value: &T) -> Result<Bytes, CodecError> {
        let bytes = postcard::to_stdvec(value).map_err(CodecError::encode)?;
        Ok(bytes.into())
    }

    /// Like [`Codec::encode`], with a limit on the size. The work on a value that exceeds
    /// it does not grow with the value.
    ///
    /// # Errors
    /// As [`Codec::encode`].
    #[doc(hidden)]
    pub fn encode_within<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
        bytes_max: usize,
    ) -> Result<Bytes, CodecError> {
        // The fingerprint comes first, because it stops at the limits and the encoder does not.
        let fingerprint = Fingerprint::within(value, DEPTH_MAX, bytes_max)?;
        let bytes = self.encode_unchecked(value)?;
        if bytes.len() > bytes_max {
            return Err(CodecError::Encode(too_large(bytes_max)));
        }
        fingerprint.verify(self.decode::<T>(&bytes))?;
        Ok(bytes)
    }
}

impl Json {
    /// Encodes a value without decoding it, so the value may borrow, and the receiver may read it as
    /// another type. A number that is not finite and `Some(None)` both become `null`.
    ///
    /// # Errors
    /// If serialization fails.
    pub fn encode_unchecked<T: Serialize + ?Sized>(&self, value: &T) -> Result<Bytes, CodecError> {
        let bytes = serde_json::to_vec(value).map_err(CodecError::encode)?;
        Ok(bytes.into())
    }
}

/// Like [`Postcard::decode`], but without the limit on depth. It is for what a node has stored, or a
/// member of its cluster has accepted. Refusing that would lose data or split the replicas.
///
/// # Errors
/// If the bytes are not exactly one valid value.
pub fn decode_accepted<T: DeserializeOwned>(body: &[u8]) -> Result<T, CodecError> {
    whole(postcard::take_from_bytes(body))
}

/// Returns the decoded value, unless bytes follow it.
fn whole<T>(decoded: postcard::Result<(T, &[u8])>) -> Result<T, CodecError> {
    match decoded.map_err(explain)? {
        (value, []) => Ok(value),
        _ => Err(CodecError::decode("bytes follow the value")),
    }
}

/// Adds the likely cause to an error of postcard's decoder.
fn explain(error: postcard::Error) -> CodecError {
    CodecError::Decode(match error {
        postcard::Error::WontImplement => {
            "postcard cannot decode a `serde_json::Value`, or an enum with `untagged` or `tag`"
                .into()
        }
        postcard::Error::SerdeDeCustom => error.to_string(),
        _ => format!("{error} (the types may differ, or use `skip_serializing_if`)"),
    })
}

impl Codec for Postcard {
    fn encode<T: Serialize + DeserializeOwned>(&self, value: &T) -> Result<Bytes, CodecError> {
        self.encode_within(value, usize::MAX)
    }

    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, CodecError> {
        let mut input = postcard::Deserializer::from_bytes(body);
        let value = depth::decode(&mut input).ok_or_else(|| CodecError::Decode(too_deep()))?;
        whole(value.and_then(|value| Ok((value, input.finalize()?))))
    }
}

impl Codec for Json {
    fn encode<T: Serialize + DeserializeOwned>(&self, value: &T) -> Result<Bytes, CodecError> {
        let bytes = self.encode_unchecked(value)?;
        Fingerprint::verify_json(value, self.decode(&bytes))?;
        Ok(bytes)
    }

    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, CodecError> {
        serde_json::from_slice(body).map_err(CodecError::decode)
    }
}

impl CodecError {
    /// Converts into a status that tells the caller that its request was not executed.
    ///
    /// ```
    /// # use aqueduct_rpc as aqueduct;
    /// use aqueduct::msg::{Codec, CodecError, Json, Status};
    ///
    /// fn double(request: &[u8]) -> Result<u64, Status> {
    ///     let number: u64 = Json.decode(request).map_err(CodecError::refuse)?;
    ///     Ok(2 * number)
    /// }
    /// assert_eq!(double(b"21"), Ok(42));
    /// assert!(double(b"x").is_err_and(|status| status.refused));
    /// ```
    pub fn refuse(self) -> Status {
        Status::refused(code::MALFORMED, self.to_string())
    }
}

/// The status tells the caller that the call may have been executed, so this conversion is safe
/// anywhere in a handler. If the handler has had no effect yet, use [`CodecError::refuse`].
impl From<CodecError> for Status {
    fn from(error: CodecError) -> Self {
        Status::new(code::MALFORMED, error.to_string())
    }
}

/// An encoding error means that the request was not sent. A decoding error means that the call was
/// executed, but its response is invalid.
impl From<CodecError> for RpcError {
    fn from(error: CodecError) -> Self {
        match error {
            CodecError::Encode(why) => RpcError::NotSent(why),
            CodecError::Decode(why) => RpcError::Protocol(why),
        }
    }
}

#[cfg(test)]
mod tests;
