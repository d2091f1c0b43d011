//! The request that starts a connection in version 2 of the tunnel protocol
//! (`docs/spec/TUNNEL.md`).
//!
//! Version 1 carries only the program's bytes, so nothing in the stream can announce a later one.
//! A tunnel sends no datagrams, and announces its version as the largest datagram that it accepts.

use std::fmt;
use std::ops::RangeInclusive;

/// The highest version that this side supports.
pub(super) const VERSION: u16 = 2;
/// The datagram limits that announce a version with requests. Any other limit means version 1.
pub(super) const VERSIONS: RangeInclusive<usize> = 2..=63;
/// The size of the preface and the length of the body.
pub(super) const HEADER: usize = PREFACE.len() + 1;

const PREFACE: [u8; 8] = *b"aqtunl\x00\x02";
const NAME_MAX: usize = 64;

/// The name of a service, which is safe to print. The default is the unnamed service.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ServiceName(String);

impl ServiceName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
        (text.len() <= NAME_MAX && text.bytes().all(is_allowed)).then(|| Self(text.to_owned()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the start of a log line about this service.
    pub(super) fn prefix(&self) -> String {
        match self.is_empty() {
            true => String::new(),
            false => format!("{}: ", self.0),
        }
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_empty() {
            true => f.write_str("without a name"),
            false => write!(f, "named {}", self.0),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Request {
    pub(super) action: Action,
    pub(super) name: ServiceName,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Carry this connection to the server's target.
    Connect,
    /// Confirm that the server has the target, without connecting to it.
    Check,
    /// Announce the TCP connections of the server's port on this connection.
    Listen,
    /// Carry the announced TCP connection with this ID.
    Accept(u64),
}

impl Request {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = match self.action {
            Action::Connect => vec![1],
            Action::Check => vec![2],
            Action::Listen => vec![3],
            Action::Accept(id) => [&[4][..], &id.to_be_bytes()].concat(),
        };
        body.extend_from_slice(self.name.0.as_bytes());
        let len = u8::try_from(body.len()).expect("no name is longer than NAME_MAX");
        [&PREFACE[..], &[len], &body].concat()
    }

    /// Returns the length of the body that follows `header`.
    pub(super) fn body_len(header: [u8; HEADER]) -> Option<usize> {
        let [preface @ .., len] = header;
        (preface == PREFACE).then_some(len.into())
    }

    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (action, name) = match body.split_first()? {
            (1, name) => (Action::Connect, name),
            (2, name) => (Action::Check, name),
            (3, name) => (Action::Listen, name),
            (4, rest) => {
                let (id, name) = rest.split_first_chunk()?;
                (Action::Accept(u64::from_be_bytes(*id)), name)
            }
            _ => return None,
        };
        let name = ServiceName::parse(std::str::from_utf8(name).ok()?)?;
        Some(Request { action, name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_the_documented_bytes() {
        let request = Request {
            action: Action::Accept(258),
            name: ServiceName::parse("web").unwrap(),
        };
        let bytes = request.encode();
        assert_eq!(bytes, b"aqtunl\0\x02\x0c\x04\0\0\0\0\0\0\x01\x02web");
        let (header, body) = bytes.split_first_chunk().unwrap();
        assert_eq!(Request::body_len(*header), Some(body.len()));
        assert_eq!(Request::decode(body), Some(request));
    }

    #[test]
    fn malformed_requests_are_rejected() {
        let named = |len| [vec![1], vec![b'n'; len]].concat();
        assert!(Request::decode(&named(NAME_MAX)).is_some());
        for body in [
            &named(NAME_MAX + 1)[..],
            b"",
            b"\x05",
            b"\x04id",
            b"\x01\x1b",
        ] {
            assert_eq!(Request::decode(body), None);
        }
        assert_eq!(Request::body_len(*b"aqtunl\0\x03\x01"), None);
    }
}
