//! Bounds the *secondary* sockets of failover: those on trial, and those that a trial has replaced.
//! One paused server stalls all its clients at once, and
//! their trials must not take the descriptors that the application needs.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};

use aqueduct_proto::connection::TrialError;

use crate::runtime::sys::process::{descriptor_limit, free_descriptors};
use crate::runtime::sys::socket::SocketOptions;

/// No secondary socket takes one of the last this many descriptors.
const DESCRIPTORS_RESERVED: usize = 8;

/// The number of secondary sockets in the process.
static OPEN: AtomicUsize = AtomicUsize::new(0);

/// The right to keep one secondary socket open.
#[derive(Debug)]
pub(crate) struct Permit {
    /// About how many descriptors were free when the permit was granted.
    free: usize,
}

impl Permit {
    /// Returns a permit for a socket toward `peer`, if this host has a route there.
    pub(crate) fn acquire(peer: SocketAddr) -> Result<Permit, TrialError> {
        let max = secondaries_max();
        let add = |open| (open < max).then_some(open + 1);
        let added = OPEN.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.map_err(|_| TrialError::Busy)?;
        let mut permit = Permit { free: 0 };
        permit.free = free_descriptors(&connected(peer).map_err(|_| TrialError::Unreachable)?);
        match permit.free > DESCRIPTORS_RESERVED {
            true => Ok(permit),
            false => Err(TrialError::Busy),
        }
    }

    /// Whether other connections may be waiting for a permit or a descriptor.
    pub(super) fn is_scarce(&self) -> bool {
        OPEN.load(Ordering::Relaxed) > secondaries_max() / 2 || self.free < secondaries_max()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the local address that a new socket toward `peer` would have.
pub(crate) fn source_toward(peer: SocketAddr) -> io::Result<IpAddr> {
    Ok(connected(peer)?.local_addr()?.ip())
}

fn secondaries_max() -> usize {
    (descriptor_limit() / 8).clamp(1, 1_024)
}

/// Opens a socket that only consults the routing table, and never sends.
fn connected(peer: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(SocketOptions::toward(peer, 0).bind)?;
    socket.connect(peer)?;
    Ok(socket)
}
