//! The on-disk form of a value, called *sealed*: `crc32c u32 | postcard(value)`, big-endian.
//!
//! The checksum is computed when the value is encoded. Unlike redb's page checksums, it therefore
//! also detects corruption in memory before the page is written.

use std::fmt;

use aqueduct_rpc::internal::{Fingerprint, decode_accepted};
use bytes::{BufMut, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) const CHECKSUM_BYTES: usize = 4;

/// An error from decoding a stored value and verifying its checksum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum UnsealError {
    /// The checksum does not match.
    Checksum,
    /// The checksum matches, but the value cannot be decoded because of another version or a bug.
    Decode(String),
}

impl fmt::Display for UnsealError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnsealError::Checksum => f.write_str("checksum mismatch"),
            UnsealError::Decode(what) => write!(f, "it cannot be decoded: {what}"),
        }
    }
}

pub(super) fn seal<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let body =
        postcard::to_io(value, vec![0; CHECKSUM_BYTES]).map_err(|error| error.to_string())?;
    let mut sealed = body;
    let sum = crc32c::crc32c(&sealed[CHECKSUM_BYTES..]);
    (&mut sealed[..CHECKSUM_BYTES]).put_u32(sum);
    Ok(sealed.into())
}

/// Like [`seal`], but fails unless [`unseal`] gives the same value again.
pub(super) fn seal_checked<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
    let fingerprint = Fingerprint::of(value).map_err(|error| error.to_string())?;
    let sealed = seal(value)?;
    let verified = fingerprint.verify(unseal::<T>(&sealed));
    verified.map_err(|error| error.to_string())?;
    Ok(sealed)
}

pub(super) fn unseal<T: DeserializeOwned>(sealed: &[u8]) -> Result<T, UnsealError> {
    let (sum, body) = sealed.split_first_chunk().ok_or(UnsealError::Checksum)?;
    if u32::from_be_bytes(*sum) != crc32c::crc32c(body) {
        return Err(UnsealError::Checksum);
    }
    decode_accepted(body).map_err(|error| UnsealError::Decode(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::{UnsealError, seal, unseal};

    #[test]
    fn checksum_detects_every_bit_flip_and_truncation() {
        let sealed = seal(&(7_u64, "a value".to_owned())).expect("the value can be encoded");
        assert_eq!(
            unseal::<(u64, String)>(&sealed),
            Ok((7, "a value".to_owned()))
        );
        for bit in 0..sealed.len() * 8 {
            let mut corrupted = sealed.to_vec();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                unseal::<(u64, String)>(&corrupted),
                Err(UnsealError::Checksum),
                "bit {bit}"
            );
        }
        for len in 0..sealed.len() {
            assert_eq!(
                unseal::<(u64, String)>(&sealed[..len]),
                Err(UnsealError::Checksum),
                "{len} bytes"
            );
        }
    }

    #[test]
    fn decoding_as_wrong_type_fails() {
        let sealed = seal(&u64::MAX).expect("the value can be encoded");
        assert!(matches!(
            unseal::<bool>(&sealed),
            Err(UnsealError::Decode(_))
        ));
        assert!(
            matches!(unseal::<u8>(&sealed), Err(UnsealError::Decode(_))),
            "trailing bytes are an error"
        );
    }
}
