//! The request that starts a connection in version 3 of the tunnel protocol
//! (`docs/spec/TUNNEL.md`).
//!
//! Version 1 carries only the program's bytes, so nothing in the stream can announce a later one.
//! A tunnel sends no datagrams, and announces itself by the largest datagram that it accepts.

use std::fmt;

/// The datagram limit that this side announces. Programs choose limits too, so a later version must
/// not take a further one.
pub(super) const VERSION: u8 = 3;
/// The version byte of a request with a [`RunId`].
const WITH_RUN: u8 = 3;
/// The version byte of a request without one, as `--stdio` and `aqueduct ssh` send it.
const WITHOUT_RUN: u8 = 2;
/// The size of the preface, the version and the length of the body.
pub(super) const HEADER: usize = PREFACE.len() + 2;

const PREFACE: [u8; 7] = *b"aqtunl\x00";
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

/// Identifies one process of a client. It is random and secret, so no other client can end its
/// connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RunId(pub(super) u128);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Request {
    pub(super) run: Option<RunId>,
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
    /// Reset all connections of the request's run, which is dead.
    End,
}

impl Request {
    pub(super) fn encode(&self) -> Vec<u8> {
        let version = self.run.map_or(WITHOUT_RUN, |_| WITH_RUN);
        let mut body = Vec::from_iter(self.run.into_iter().flat_map(|it| it.0.to_be_bytes()));
        body.extend(match self.action {
            Action::Connect => vec![1],
            Action::Check => vec![2],
            Action::Listen => vec![3],
            Action::Accept(id) => [&[4][..], &id.to_be_bytes()].concat(),
            Action::End => vec![5],
        });
        body.extend_from_slice(self.name.0.as_bytes());
        let len = u8::try_from(body.len()).expect("no name is longer than NAME_MAX");
        [&PREFACE[..], &[version, len], &body].concat()
    }

    /// Returns the length of the body that follows `header`.
    pub(super) fn body_len(header: [u8; HEADER]) -> Option<usize> {
        let [preface @ .., version, len] = header;
        (preface == PREFACE && matches!(version, WITHOUT_RUN | WITH_RUN)).then_some(len.into())
    }

    pub(super) fn decode(header: [u8; HEADER], body: &[u8]) -> Option<Self> {
        let (run, body) = match header {
            [.., WITH_RUN, _] => {
                let (run, rest) = body.split_first_chunk()?;
                (Some(RunId(u128::from_be_bytes(*run))), rest)
            }
            _ => (None, body),
        };
        let (action, name) = match body.split_first()? {
            (1, name) => (Action::Connect, name),
            (2, name) => (Action::Check, name),
            (3, name) => (Action::Listen, name),
            (4, rest) => {
                let (id, name) = rest.split_first_chunk()?;
                (Action::Accept(u64::from_be_bytes(*id)), name)
            }
            (5, name) if run.is_some() => (Action::End, name),
            _ => return None,
        };
        let name = ServiceName::parse(std::str::from_utf8(name).ok()?)?;
        Some(Request { run, action, name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_the_documented_bytes() {
        let end = [&b"aqtunl\0\x03\x11"[..], &[0; 15], b"\x07\x05"].concat();
        let accept = b"aqtunl\0\x02\x0c\x04\0\0\0\0\0\0\x01\x02web".to_vec();
        for (run, action, name, bytes) in [
            (None, Action::Accept(258), "web", accept),
            (Some(RunId(7)), Action::End, "", end),
        ] {
            let name = ServiceName::parse(name).unwrap();
            let request = Request { run, action, name };
            assert_eq!(request.encode(), bytes);
            let (header, body) = bytes.split_first_chunk().unwrap();
            assert_eq!(Request::body_len(*header), Some(body.len()));
            assert_eq!(Request::decode(*header, body), Some(request));
        }
    }

    #[test]
    fn malformed_requests_are_rejected() {
        let (second, third) = (*b"aqtunl\0\x02\0", *b"aqtunl\0\x03\0");
        let named = |len| [vec![1], vec![b'n'; len]].concat();
        assert!(Request::decode(second, &named(NAME_MAX)).is_some());
        for body in [
            &named(NAME_MAX + 1)[..],
            b"",
            b"\x05",
            b"\x04id",
            b"\x01\x1b",
        ] {
            assert_eq!(Request::decode(second, body), None);
        }
        assert_eq!(Request::decode(third, &[1; 16]), None);
        assert_eq!(Request::body_len(*b"aqtunl\0\x04\x01"), None);
    }
}
