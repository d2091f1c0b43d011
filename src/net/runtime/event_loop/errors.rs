//! Reads ICMP errors from the sockets' error queues, and passes them to their connections.

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::connection::IcmpError;
use aqueduct_proto::time::Time;

use super::EventLoop;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::shard::Shard;
use crate::runtime::sys::socket::{Icmp, IcmpReport};

/// The most entries that are read from a socket's error queue at a time.
const ERRORS_PER_ITERATION: usize = 16;

impl EventLoop<'_> {
    /// Reads a socket's error queue, and passes each error to the connection whose packet it
    /// quotes. Returns true if the queue may hold more.
    pub(super) fn receive_errors(&mut self, udp: &Arc<Udp>, now: Time) -> bool {
        for _ in 0..ERRORS_PER_ITERATION {
            let Some(report) = udp.receive_error(&mut self.state.receiver) else {
                return false;
            };
            self.handle_icmp(udp, now, &report);
        }
        true
    }

    fn handle_icmp(&mut self, udp: &Arc<Udp>, now: Time, report: &IcmpReport) {
        let Some(error) = report.error else {
            return;
        };
        let quoted = self.state.receiver.bytes(report.quoted);
        match route_icmp(self.shard, udp, now, (report.to, error, quoted)) {
            Some(to_flush) => self.state.touched.extend(to_flush),
            None => {
                if let Some(group) = self.shard.group() {
                    group.forward_error(report.to, error, quoted);
                }
            }
        }
    }
}

/// Passes an ICMP error to the connection whose packet it quotes.
///
/// Returns `None` if this shard has no such connection, `Some(Some(conn))` if the caller must add
/// `conn` to the flush list, and `Some(None)` otherwise.
pub(super) fn route_icmp(
    shard: &Shard,
    udp: &Arc<Udp>,
    now: Time,
    (to, error, quoted): (SocketAddr, Icmp, &[u8]),
) -> Option<Option<Arc<SharedConnection>>> {
    let state = shard.lock();
    // If no packet is quoted, the connection is known only when it has the socket to itself.
    let owner = udp.owner().filter(|_| quoted.is_empty());
    let quoted = state.endpoint.find_quoted(to, quoted);
    let conn = state.conn(quoted.map(|quoted| quoted.handle).or(owner)?)?;
    if !Arc::ptr_eq(conn.udp(), udp) {
        return Some(None);
    }
    let mut held = conn.lock();
    let now = held.now(now);
    let connection = held.connection();
    let number = quoted.map_or(connection.last_sent(), |quoted| quoted.number);
    match error {
        Icmp::Rejected if number.is_some() => {
            connection.handle_icmp(now, IcmpError::Unreachable, number);
        }
        Icmp::PortUnreachable | Icmp::Rejected => {
            connection.handle_icmp(now, IcmpError::PortUnreachable, number)
        }
        Icmp::Unreachable(error) => connection.handle_unreachable(now, error, number),
    }
    Some(SharedConnection::touch(&mut held).then(|| conn.clone()))
}
