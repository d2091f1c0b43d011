//! The sequence in which every driver calls the core (docs/ARCHITECTURE.md, "Drivers").
//!
//! ```text
//! socket --> Received::route --> Received::deliver --> flush --> Sockets::send
//!            (endpoint)           (connection)             |
//!                                                          +--> News::apply (endpoint)
//! ```
//!
//! A driver keeps what differs between a real and a simulated host: sockets, locks, wakers and the
//! clock.

mod flush;
mod news;
mod receive;
mod sockets;

pub use self::flush::{Flushed, flush, poll_probe};
pub use self::news::News;
pub use self::receive::{Buffer, Delivery, Destination, Received};
pub use self::sockets::{OneSocket, Room, SendOutcome, Sockets};
