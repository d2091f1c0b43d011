//! Repeats the last ACKs of a process that is exiting.
//!
//! TIME_WAIT ends with the process. If a connection's last ACK was lost, its peer would retransmit to
//! a closed port, and count delivered data as lost. Waiting for a retransmission would delay every
//! exit by several round trips, so the ACK is sent again unasked.

use std::collections::VecDeque;
use std::sync::Arc;

use aqueduct_proto::connection::LastAck;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::{ConnectionId, Transmit, Transport};

use super::Shard;
use crate::runtime::connection::{SharedConnection, Udp};
use crate::runtime::sys::clock;
use crate::runtime::udp::Sent;

/// The most connections of a shard whose ACKs are repeated.
const CONNECTIONS_MAX: usize = 64;
/// How often each is repeated. At a loss rate of 5%, one close in 160,000 then loses all copies.
const COPIES: usize = 3;

/// The latest connections that have entered TIME_WAIT.
#[derive(Debug, Default)]
pub(super) struct LastAcks(VecDeque<Closed>);

#[derive(Debug)]
struct Closed {
    /// By this time, the peer would have retransmitted.
    until: Time,
    udp: Arc<Udp>,
    to: Transmit,
    local_cid: ConnectionId,
}

impl LastAcks {
    pub(super) fn add(&mut self, now: Time, conn: &SharedConnection, last: &LastAck) {
        let (transport, local_cid) =
            conn.inspect(|it| (it.connection().transport(), it.connection().local_cid()));
        if transport == Transport::Tcp {
            return;
        }
        while self.0.len() == CONNECTIONS_MAX || self.0.front().is_some_and(|it| it.until <= now) {
            self.0.pop_front();
        }
        self.0.push_back(Closed {
            until: now + last.three_pto,
            udp: conn.udp().clone(),
            to: Transmit {
                to: last.remote,
                from_ip: Some(conn.local.ip()).filter(|it| !it.is_unspecified()),
                ecn: None,
            },
            local_cid,
        });
    }
}

impl Shard {
    pub(crate) fn repeat_last_acks(&self) {
        let state = &mut *self.lock();
        let now = state.now(clock::now());
        let closed = std::mem::take(&mut state.last_acks.0);
        for _ in 0..COPIES {
            for it in closed.iter().filter(|it| now < it.until) {
                let ack = (state.endpoint).repeat_last_ack(it.local_cid, &mut state.reply);
                if ack.is_some() {
                    let sent = it.udp.send(now, &it.to, &state.reply, || true);
                    if sent == Sent::Stalled {
                        self.on_stall(state, now, &it.udp);
                        self.schedule_housekeeping(state);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::Shutdown;

    use aqueduct_testkit::wait::eventually;

    use super::*;
    use crate::{Endpoint, Listener};

    #[test]
    fn only_the_latest_closes_are_remembered() {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::bind("127.0.0.1:0").unwrap();
        for _ in 0..2 * CONNECTIONS_MAX {
            let mut client = endpoint.connect(listener.local_addr().unwrap()).unwrap();
            client.shutdown(Shutdown::Write).unwrap();
            assert_eq!(listener.accept().unwrap().0.read(&mut [0]).unwrap(), 0);
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
            let shard = &client.conn().shard;
            eventually("the connection closes", || shard.lock().live == 0);
            let mut state = shard.lock();
            assert!((1..=CONNECTIONS_MAX).contains(&state.last_acks.0.len()));
            state
                .last_acks
                .0
                .iter_mut()
                .for_each(|it| it.until = Time::MAX);
        }
    }
}
