//! Computes the SHA-256 digest of a file or of a prefix of it.

use std::fmt;
use std::io::{self, Read};

use sha2::{Digest as _, Sha256};

/// A SHA-256 digest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An incremental SHA-256 hasher.
#[derive(Clone, Default)]
pub struct Hasher(Sha256);

impl Hasher {
    /// Adds `bytes` to the hash.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of the input so far, without resetting the hasher.
    pub fn digest(&self) -> Digest {
        Digest(self.0.clone().finalize().into())
    }

    /// Reads exactly `length` bytes from `reader` and adds them to the hash.
    ///
    /// # Errors
    ///
    /// Returns the reader's error, or `UnexpectedEof` if it has fewer than `length` bytes.
    pub fn update_from(&mut self, reader: &mut impl Read, length: u64) -> io::Result<()> {
        let mut buffer = vec![0; length.min(256 << 10) as usize];
        let mut left = length;
        while left > 0 {
            let wanted = usize::try_from(left)
                .unwrap_or(usize::MAX)
                .min(buffer.len());
            let taken = reader.read(&mut buffer[..wanted])?;
            if taken == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.update(&buffer[..taken]);
            left = left.saturating_sub(u64::try_from(taken).unwrap_or(u64::MAX));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_matches_the_sha256_test_vector() {
        let mut hasher = Hasher::default();
        hasher.update(b"a");
        hasher.update(b"bc");
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hasher.digest().to_string(), expected);
    }

    #[test]
    fn hashing_a_reader_consumes_exact_length_or_fails() {
        let bytes: Vec<u8> = (0..=255).cycle().take(600_000).collect();
        let (mut prefix, mut whole) = (Hasher::default(), Hasher::default());
        prefix.update_from(&mut &bytes[..], 500_000).unwrap();
        whole.update(&bytes[..500_000]);
        assert_eq!(prefix.digest(), whole.digest());
        let error = prefix.update_from(&mut &bytes[..], 600_001).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
