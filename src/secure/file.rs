//! Reads key files, and defines the errors of loading keys.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

/// The maximum file size, enough for 100,000 keys. It stops an endless read of a mistyped path such
/// as `/dev/zero`.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// An error from creating or loading a key. It never contains key material.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// A file could not be read or created. If creating it failed because it exists, the error kind
    /// is `AlreadyExists`.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// A file has the wrong contents.
    #[error("{}{}: {what}", path.display(), line.map(|it| format!(":{it}")).unwrap_or_default())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The line of the bad entry, from 1.
        line: Option<usize>,
        /// What is wrong.
        what: String,
    },
    /// A key could not be generated, or the crypto provider does not support it.
    #[error("{0}")]
    Crypto(String),
}

impl From<KeyError> for io::Error {
    fn from(error: KeyError) -> Self {
        let kind = match &error {
            KeyError::Io { error, .. } => error.kind(),
            KeyError::Invalid { .. } => io::ErrorKind::InvalidData,
            KeyError::Crypto(_) => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

impl KeyError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> KeyError {
        let path = path.to_owned();
        move |error| KeyError::Io { path, error }
    }

    pub(crate) fn invalid(path: &Path, line: Option<usize>, what: impl ToString) -> KeyError {
        let (path, what) = (path.to_owned(), what.to_string());
        KeyError::Invalid { path, line, what }
    }
}

/// Reads a text file in UTF-8, or in the encoding that its byte order mark names. Invalid bytes are
/// replaced instead of rejected, because they may occur in a comment.
pub(crate) fn read_text(path: &Path) -> Result<Zeroizing<String>, KeyError> {
    // Preallocate enough for a private key, so that no reallocation leaves a copy of it in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(16 << 10));
    let file = File::open(path).map_err(KeyError::io(path))?;
    let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(KeyError::io(path))? as u64 > FILE_BYTES_MAX {
        return Err(KeyError::invalid(path, None, "the file exceeds 16 MiB"));
    }
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    Ok(Zeroizing::new(text.into_owned()))
}
