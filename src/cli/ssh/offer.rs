//! The line with which the server answers its start (`docs/spec/TUNNEL.md`).

use std::fmt;

/// The name and the version of the format.
const MARK: &str = "AQUEDUCT-SSH 1 ";

#[derive(PartialEq, Debug)]
pub(super) struct Offer {
    pub(super) port: u16,
    /// The server's public key, in base64.
    pub(super) key: String,
}

impl Offer {
    /// Returns `None` for any other output. A shell's profile may have begun the line.
    pub(super) fn parse(line: &str) -> Option<Offer> {
        let mut words = line.rsplit_once(MARK)?.1.split_ascii_whitespace();
        let (port, key) = (words.next()?.parse().ok()?, words.next()?.to_owned());
        Some(Offer { port, key })
    }
}

impl fmt::Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARK}{} {}", self.port, self.key)
    }
}
