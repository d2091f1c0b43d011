//! The on-disk form of a value, called *sealed*: `crc32c u32 | postcard(value)`, big-endian.
//!
//! The checksum is computed when the value is encoded. Unlike redb's page checksums, it therefore
//! also detects corruption in memory before the page is written.

use std::fmt;

use bytes::{BufMut, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) const SUM_BYTES: usize = 4;

/// An error from decoding a sealed value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Damage {
    /// The checksum does not match.
    Sum,
    /// The checksum matches, but the value cannot be decoded because of another version or a bug.
    Form(String),
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Damage::Sum => f.write_str("checksum mismatch"),
            Damage::Form(what) => write!(f, "it cannot be decoded: {what}"),
        }
    }
}

pub(super) fn seal<T: Serialize>(value: &T) -> Result<Bytes, String> {
    let body = postcard::to_io(value, vec![0; SUM_BYTES]).map_err(|error| error.to_string())?;
    let mut sealed = body;
    let sum = crc32c::crc32c(&sealed[SUM_BYTES..]);
    (&mut sealed[..SUM_BYTES]).put_u32(sum);
    Ok(sealed.into())
}

pub(super) fn unseal<T: DeserializeOwned>(sealed: &[u8]) -> Result<T, Damage> {
    let (sum, body) = sealed.split_first_chunk().ok_or(Damage::Sum)?;
    if u32::from_be_bytes(*sum) != crc32c::crc32c(body) {
        return Err(Damage::Sum);
    }
    let (value, rest) =
        postcard::take_from_bytes(body).map_err(|error| Damage::Form(error.to_string()))?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(Damage::Form("bytes follow the value".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::{Damage, seal, unseal};

    #[test]
    fn checksum_detects_every_bit_flip_and_truncation() {
        let sealed = seal(&(7_u64, "a value".to_owned())).expect("it has an encoding");
        assert_eq!(
            unseal::<(u64, String)>(&sealed),
            Ok((7, "a value".to_owned()))
        );
        for bit in 0..sealed.len() * 8 {
            let mut damaged = sealed.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                unseal::<(u64, String)>(&damaged),
                Err(Damage::Sum),
                "bit {bit}"
            );
        }
        for len in 0..sealed.len() {
            assert_eq!(
                unseal::<(u64, String)>(&sealed[..len]),
                Err(Damage::Sum),
                "{len} bytes"
            );
        }
    }

    #[test]
    fn decoding_as_wrong_type_fails() {
        let sealed = seal(&u64::MAX).expect("it has an encoding");
        assert!(matches!(unseal::<bool>(&sealed), Err(Damage::Form(_))));
        assert!(
            matches!(unseal::<u8>(&sealed), Err(Damage::Form(_))),
            "more follows"
        );
    }
}
