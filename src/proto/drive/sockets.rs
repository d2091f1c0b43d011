//! What a flush needs from its driver.

use crate::connection::{
    Carrier, Carriers, Connection, LinkError, LinkId, LinkState, Trial, TrialError,
};
use crate::error::Unreachable;
use crate::trace::Tracer;
use crate::wire::{Batch, Transmit, Transport};

/// The sockets of one connection, during one call of `flush`.
///
/// The provided methods describe a driver with one UDP socket that is never full.
pub trait Sockets: Sized {
    /// Lends a batch to `act`.
    fn with_batch<T>(&mut self, act: impl FnOnce(&mut Self, &mut Batch) -> T) -> T;

    /// Sends a batch on a carrier. Without such a carrier, the batch is lost.
    fn send(
        &mut self,
        connection: &Connection,
        carrier: Carrier,
        to: &Transmit,
        batch: &mut Batch,
    ) -> SendOutcome;

    /// Returns whether the connection may send another batch over the transport in use.
    fn room(&mut self, _transport: Transport) -> Room {
        Room::Free
    }

    /// Returns whether a connection that has found the socket full may send in another way.
    fn room_in_reserve(&mut self, _connection: &Connection) -> Room {
        Room::Full
    }

    /// Returns whether the application is waiting to read, and so may respond soon.
    fn has_reader(&self) -> bool {
        false
    }

    /// Limits the window that the connection is about to advertise, if its socket is short of space.
    fn limit_inflow(&mut self, _connection: &mut Connection) {}

    /// Returns the UDP sockets that a client can try.
    fn spares(&mut self) -> impl Carriers {
        NoSpares
    }

    /// Starts connecting a link to the peer's current address.
    fn open_link(&mut self, _connection: &Connection, _link: LinkId) -> Result<(), LinkError> {
        Err(LinkError::Other)
    }

    /// Closes a client's link, if it is open.
    fn close_link(&mut self, _link: LinkId) {}

    /// Returns whether the TCP socket that now carries the connection is writable, full or missing.
    fn link_state(&mut self, _connection: &Connection) -> LinkState {
        LinkState::Missing
    }

    /// Gives up the links that the connection no longer needs.
    fn release_links(&mut self, _connection: &Connection) {}

    /// Returns the destination of the connection's trace.
    fn tracer(&mut self) -> Option<&mut Tracer> {
        None
    }

    /// Shows a checker the connection before it fills a batch.
    fn before_batch(&mut self, _connection: &Connection) {}

    /// Shows a checker a batch before it is encrypted.
    fn on_plaintext(
        &mut self,
        _connection: &Connection,
        _carrier: Carrier,
        _to: &Transmit,
        _batch: &Batch,
    ) {
    }
}

/// Whether a connection may send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// The socket takes another batch.
    Free,
    /// The socket is full. The driver flushes again once it has space.
    Full,
    /// Other connections come first. The driver flushes again before it sleeps.
    QuantumSpent,
}

/// What has happened to a batch. A number counts the datagrams that left before the failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    /// The socket has taken the whole batch.
    All,
    /// The driver has queued or dropped some of it.
    Partly,
    /// The datagrams exceed the interface's MTU.
    TooLarge(usize),
    /// The host has lost the socket's address, and the driver has replaced the socket.
    Moved(usize),
    /// The host has no route for a SYN.
    Unreachable(Unreachable),
}

/// A single UDP socket, for tests and benchmarks. A closure takes each batch, and returns the room
/// that is left.
#[derive(Debug)]
pub struct OneSocket<'a, F> {
    batch: Option<&'a mut Batch>,
    send: F,
    room: Room,
}

impl<'a, F: FnMut(&Transmit, &Batch) -> Room> OneSocket<'a, F> {
    /// Builds the packets in `batch`.
    pub fn new(batch: &'a mut Batch, send: F) -> Self {
        OneSocket {
            batch: Some(batch),
            send,
            room: Room::Free,
        }
    }
}

impl<F: FnMut(&Transmit, &Batch) -> Room> Sockets for OneSocket<'_, F> {
    fn with_batch<T>(&mut self, act: impl FnOnce(&mut Self, &mut Batch) -> T) -> T {
        let batch = self
            .batch
            .take()
            .expect("a flush borrows one batch at a time");
        let result = act(self, batch);
        self.batch = Some(batch);
        result
    }

    fn send(
        &mut self,
        _: &Connection,
        _: Carrier,
        to: &Transmit,
        batch: &mut Batch,
    ) -> SendOutcome {
        self.room = (self.send)(to, batch);
        SendOutcome::All
    }

    fn room(&mut self, _: Transport) -> Room {
        self.room
    }
}

struct NoSpares;

impl Carriers for NoSpares {
    fn count(&self) -> usize {
        0
    }

    fn has_new_route(&mut self) -> bool {
        false
    }

    fn open_trial(&mut self, _: usize) -> Result<Trial, TrialError> {
        Err(TrialError::Unreachable)
    }

    fn close_spare(&mut self) {}
}
