//! The sockets' error queues: which connections ICMP errors are about.

use std::net::SocketAddr;
use std::sync::Arc;

use aqueduct_proto::connection::IcmpError;
use aqueduct_proto::time::Time;

use super::super::cell::Cell;
use super::super::port::Port;
use super::super::shard::Shard;
use super::super::socket::IcmpReport;
use super::Turns;

/// Entries of a socket's error queue that are read at one time.
const ERRORS_PER_TURN: usize = 16;

impl Turns {
    /// Reads a socket's error queue and tells the connections whose packets it quotes; whether there may
    /// be more.
    pub(super) fn receive_errors(&mut self, port: &Arc<Port>, now: Time) -> bool {
        for _ in 0..ERRORS_PER_TURN {
            let Some(report) = port.receive_error(&mut self.receiver) else {
                return false;
            };
            self.believe(port, now, &report);
        }
        true
    }

    fn believe(&mut self, port: &Arc<Port>, now: Time, report: &IcmpReport) {
        let Some(error) = report.error else {
            return;
        };
        let quoted = self.receiver.bytes(report.quoted);
        match blame(&self.shard, port, now, (report.to, error, quoted)) {
            Some(blamed) => self.touched.extend(blamed),
            None => {
                if let Some(siblings) = self.shard.siblings() {
                    siblings.pass_error(report.to, error, quoted);
                }
            }
        }
    }
}

/// Tells the connection whose packet an ICMP error quotes; `None` if there is none, otherwise the connection if it is to be drained.
pub(super) fn blame(
    shard: &Shard,
    port: &Arc<Port>,
    now: Time,
    (to, error, quoted): (SocketAddr, IcmpError, &[u8]),
) -> Option<Option<Arc<Cell>>> {
    let state = shard.lock();
    let quoted = state.endpoint.find_quoted(to, quoted)?;
    let cell = state.cell(quoted.handle)?;
    if !Arc::ptr_eq(&cell.port, port) {
        return Some(None);
    }
    let mut held = cell.lock();
    let now = held.now(now);
    held.connection.handle_icmp(now, error, quoted.number);
    Some(Cell::touch(&mut held).then(|| cell.clone()))
}
