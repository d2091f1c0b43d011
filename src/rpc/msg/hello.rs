//! The HELLO frame, with which each side identifies itself and names the peer that it expects.

use bytes::{Buf, BufMut, Bytes};

use super::frame::{FRAME_BYTES_MAX, FRAME_BYTES_MIN};
use super::slots::SessionId;

const MAGIC: u32 = 0x4151_4d31;
const VERSION: u16 = 1;
/// The marker of an offer of at-most-once execution: "AMO" and version 1. The offer is optional,
/// and follows the names in a HELLO.
const AT_MOST_ONCE: u32 = 0x414d_4f01;
/// The maximum length of a node or service name in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The maximum size of a HELLO payload, with room for later versions. Until the peer's HELLO is
/// accepted, this limit applies to every incoming frame.
pub(super) const HELLO_BYTES_MAX: u32 = 4 << 10;

/// The identity and parameters that each side sends first.
///
/// A mismatch is refused before any call. That is no authentication: in secure mode, a handler gets
/// the caller's key from `CallCx::peer_key`. Over TLS, pass the verified name of the certificate to
/// [`Hello::expect_node`] on the client, and to `serve_io_of` on the server.
///
/// ```
/// # use aqueduct_rpc as aqueduct;
/// use aqueduct::msg::Hello;
///
/// let me = Hello { cluster: 7, node: "n1".into(), wire: 3, ..Hello::default() };
/// let wanted = Hello { node: "n2".into(), expect_node: "n3".into(), ..me.clone() };
/// assert!(me.accepts(&wanted).is_err(), "n2 calls n3, and this is n1");
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's feature flags. A feature is enabled only if both sides set it. Raft uses
    /// bit 0.
    pub features: u32,
    /// The cluster ID, which must match.
    pub cluster: u128,
    /// The sender's name, of at most 64 bytes. It is empty if the sender has no name.
    pub node: Bytes,
    /// The required name of the peer. Empty accepts any.
    pub expect_node: Bytes,
    /// A random number that the process chooses at startup.
    pub incarnation: u64,
    /// The largest frame payload that the sender accepts, from 64 KiB to 16 MiB.
    pub max_frame: u32,
    /// A human-readable service name of at most 64 bytes.
    pub service: String,
    /// The version of the application's messages, which must match.
    pub wire: u16,
}

impl Default for Hello {
    fn default() -> Self {
        Hello {
            features: 0,
            cluster: 0,
            node: Bytes::new(),
            expect_node: Bytes::new(),
            incarnation: 0,
            max_frame: 1 << 20,
            service: String::new(),
            wire: 0,
        }
    }
}

/// The reason why a peer's [`Hello`] was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Mismatch {
    /// The peer did not send a valid HELLO.
    #[error("the peer does not speak this version of the RPC protocol")]
    Protocol,
    /// The peer belongs to a different cluster.
    #[error("the peer belongs to cluster {got:x}, expected {want:x}")]
    Cluster {
        /// The peer's cluster ID.
        got: u128,
        /// The expected cluster ID.
        want: u128,
    },
    /// The peer is not the expected node.
    #[error("the peer is node {got:?}, expected {want:?}")]
    Node {
        /// The peer's name.
        got: Bytes,
        /// The expected name.
        want: Bytes,
    },
    /// The peer uses a different version of the application's messages.
    #[error(
        "the peer uses message version {got:#06x}, expected {want:#06x}; it is another service or release"
    )]
    Wire {
        /// The peer's version.
        got: u16,
        /// The expected version.
        want: u16,
    },
    /// The pool requires at-most-once execution, and the server does not offer it.
    #[error("the server does not offer at-most-once execution")]
    AtMostOnce,
}

impl Hello {
    /// Returns whether all names have at most 64 bytes and `max_frame` is from 64 KiB to 16 MiB.
    pub fn is_valid(&self) -> bool {
        let names = [self.node.len(), self.expect_node.len(), self.service.len()];
        names.into_iter().all(|len| len <= NAME_BYTES_MAX)
            && (FRAME_BYTES_MIN..=FRAME_BYTES_MAX).contains(&self.max_frame)
    }

    /// Checks a local HELLO before it is used.
    ///
    /// # Panics
    /// If a value is out of range.
    pub(super) fn assert_valid(&self) {
        assert!(self.is_valid(), "a HELLO with values out of range");
    }

    /// Returns whether the peer must name a certain cluster or node.
    pub(crate) fn restricts_peer(&self) -> bool {
        self.cluster != 0 || !self.expect_node.is_empty()
    }

    /// Checks the peer's HELLO against this one.
    ///
    /// # Errors
    /// The first [`Mismatch`].
    pub fn accepts(&self, theirs: &Hello) -> Result<(), Mismatch> {
        if theirs.cluster != self.cluster {
            let (got, want) = (theirs.cluster, self.cluster);
            return Err(Mismatch::Cluster { got, want });
        }
        let wants = |side: &Hello, other: &Hello| {
            let is_wanted = side.expect_node.is_empty() || side.expect_node == other.node;
            if is_wanted {
                Ok(())
            } else {
                Err((other.node.clone(), side.expect_node.clone()))
            }
        };
        wants(self, theirs)
            .and_then(|()| wants(theirs, self))
            .map_err(|(got, want)| Mismatch::Node { got, want })?;
        if theirs.wire != self.wire {
            let (got, want) = (theirs.wire, self.wire);
            return Err(Mismatch::Wire { got, want });
        }
        Ok(())
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        bytes.put_u32(MAGIC);
        bytes.put_u16(VERSION);
        bytes.put_u32(self.features);
        bytes.put_u128(self.cluster);
        bytes.put_u64(self.incarnation);
        bytes.put_u32(self.max_frame);
        bytes.put_u16(self.wire);
        for name in [&self.node[..], &self.expect_node, self.service.as_bytes()] {
            let name = &name[..name.len().min(NAME_BYTES_MAX)];
            bytes.put_u8(u8::try_from(name.len()).expect("at most 64"));
            bytes.put_slice(name);
        }
        bytes.into()
    }

    /// Encodes the HELLO. If `session` is set, appends an offer of at-most-once execution with that
    /// ID.
    pub(super) fn encode_with(&self, session: Option<SessionId>) -> Bytes {
        let mut bytes = Vec::from(self.encode());
        if let Some(session) = session {
            bytes.put_u32(AT_MOST_ONCE);
            bytes.put_u128(session.client(0));
        }
        bytes.into()
    }

    /// Decodes a HELLO and its offer of at-most-once execution, if any. Other trailing bytes are
    /// ignored, so that later versions can add fields.
    pub(super) fn decode_with(mut bytes: Bytes) -> Option<(Self, Option<SessionId>)> {
        let hello = Hello::decode(&mut bytes)?;
        let is_offer = bytes.try_get_u32() == Ok(AT_MOST_ONCE);
        let client = bytes.try_get_u128().ok().filter(|_| is_offer);
        Some((hello, client.map(|client| SessionId::split(client).0)))
    }

    /// Decodes the fixed fields and the names of a HELLO, and leaves any later bytes unread.
    pub(super) fn decode(mut bytes: impl Buf) -> Option<Self> {
        if bytes.try_get_u32().ok()? != MAGIC || bytes.try_get_u16().ok()? != VERSION {
            return None;
        }
        let mut hello = Hello {
            features: bytes.try_get_u32().ok()?,
            cluster: bytes.try_get_u128().ok()?,
            incarnation: bytes.try_get_u64().ok()?,
            max_frame: bytes.try_get_u32().ok()?,
            wire: bytes.try_get_u16().ok()?,
            ..Hello::default()
        };
        let mut name = || {
            let len = usize::from(bytes.try_get_u8().ok()?);
            (len <= NAME_BYTES_MAX && len <= bytes.remaining())
                .then(|| Bytes::copy_from_slice(&bytes.copy_to_bytes(len)))
        };
        hello.node = name()?;
        hello.expect_node = name()?;
        hello.service = String::from_utf8(name()?.to_vec()).ok()?;
        hello.is_valid().then_some(hello)
    }
}
