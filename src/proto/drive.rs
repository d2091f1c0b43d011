//! The interface between the protocol core and a *driver*, which gives it sockets and a clock.
//!
//! ```text
//! socket --> Received::route --> Received::deliver --> flush --> Sockets::send
//!            (endpoint)          (connection)            |
//!                                                        +--> News::apply (endpoint)
//! ```
//!
//! The runtime and the simulator are such drivers, and the example `custom_driver` is a small one.
//! A driver keeps what differs between hosts: sockets, locks, wakers and the clock. It gets failover
//! and the TCP fallback by implementing more methods of [`Sockets`].
//!
//! This interface has no stability promise, and may change in any release.
//!
//! # What a driver must do
//!
//! * It calls [`flush`] after a connection's inputs of one instant, before time passes. Packets,
//!   timeouts and the application's calls are all inputs.
//! * It never lets `now` decrease. For a packet, `now` is the arrival time.
//! * It calls [`Connection::handle_timeout`] at [`Flushed::deadline`]. If [`Connection::is_overdue`]
//!   says that the timeout would blame the peer, it reads the socket first.
//! * It does the endpoint's own work when that is due: [`Endpoint::handle_timeout`],
//!   [`Endpoint::poll_eviction`], [`Peers::scan`] and, in secure mode, [`Handshakes::poll_start`].
//!
//! [`Connection::handle_timeout`]: crate::connection::Connection::handle_timeout
//! [`Connection::is_overdue`]: crate::connection::Connection::is_overdue
//! [`Endpoint::handle_timeout`]: crate::endpoint::Endpoint::handle_timeout
//! [`Endpoint::poll_eviction`]: crate::endpoint::Endpoint::poll_eviction

mod flush;
mod news;
mod receive;
mod sockets;

pub use self::flush::{Flushed, flush, poll_probe};
pub use self::news::News;
pub use self::receive::{Buffer, Delivery, Received};
pub use self::sockets::{OneSocket, Room, SendOutcome, Sockets};
pub use crate::endpoint::handshakes::{Handshakes, SignedFlight};
pub use crate::endpoint::peers::{Origin, Peers, Report, Sighting};
pub use crate::endpoint::route::Destination;
pub use crate::endpoint::table::local_cid;
pub use crate::recovery::{PacerLock, PeerPacer};
