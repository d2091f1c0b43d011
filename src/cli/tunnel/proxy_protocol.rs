//! Tells a target who is calling, in a header of version 2 of HAProxy's PROXY protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use aqueduct::tokio::Stream;
use proxy_header::{ProxiedAddress, ProxyHeader, Tlv};

use super::named::Target;
use super::protocol::ServiceName;
use crate::error::{Code, Error};

/// The TLV that holds the fingerprint of the client's key. It is the first type that the protocol
/// leaves to applications.
const FINGERPRINT: u8 = 0xe0;

/// Returns the targets that the values of `--proxy-protocol` select. No value selects them all.
pub(super) fn select(
    flag: Option<Vec<ServiceName>>,
    targets: &BTreeMap<ServiceName, Target>,
) -> Result<BTreeSet<ServiceName>, Error> {
    let Some(names) = flag else {
        return Ok(BTreeSet::new());
    };
    if let Some(name) = names.iter().find(|it| !targets.contains_key(it)) {
        let text = format!("--proxy-protocol: there is no --to {name}");
        return Err(Error::new(Code::Usage, text));
    }
    Ok(match names.is_empty() {
        true => targets.keys().cloned().collect(),
        false => names.into_iter().collect(),
    })
}

/// Returns the header for the client that opened `stream` from `peer`.
///
/// The handshake has proved both the address and the key. Nothing in the stream affects the header.
pub(super) fn header(stream: &Stream, peer: SocketAddr) -> io::Result<Vec<u8>> {
    let addresses = addresses(peer, stream.local_addr()?);
    let fingerprint = stream.peer_key().as_ref().map(crate::keys::fingerprint);
    let tlv = fingerprint.map(|it| Tlv::Custom(FINGERPRINT, it.into_bytes().into()));
    let mut header = Vec::new();
    let encoded = ProxyHeader::with_tlvs(Some(addresses), tlv).encode_v2(&mut header);
    encoded.map(|()| header).map_err(io::Error::other)
}

/// Returns both addresses in the client's own family. A dual-stack socket reports them as IPv6.
fn addresses(peer: SocketAddr, local: SocketAddr) -> ProxiedAddress {
    let canonical = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
    let (source, mut destination) = (canonical(peer), canonical(local));
    if source.is_ipv4() && destination.is_ipv6() {
        destination.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    ProxiedAddress::stream(source, destination)
}
