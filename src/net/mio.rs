//! Non-blocking streams and listeners that follow `mio::net`, on Linux.
//!
//! A stream registers two descriptors, which a background thread signals when the stream may be
//! readable or writable. Events are edge-triggered: repeat an operation until `WouldBlock` before
//! waiting again.
//!
//! ```
//! # use aqueduct_net as aqueduct;
//! use aqueduct::mio::{Listener, Stream};
//! use mio::{Events, Interest, Poll, Token};
//! use std::io::{ErrorKind, Read, Write};
//!
//! # fn main() -> std::io::Result<()> {
//! let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(16));
//! let mut listener = Listener::bind("127.0.0.1:0".parse().expect("an address"))?;
//! let mut client = Stream::connect(listener.local_addr()?)?;
//! poll.registry().register(&mut listener, Token(0), Interest::READABLE)?;
//! poll.registry().register(&mut client, Token(1), Interest::READABLE | Interest::WRITABLE)?;
//! let mut answer = String::new();
//! while answer.len() < 5 {
//!     poll.poll(&mut events, None)?;
//!     for event in &events {
//!         if event.token() == Token(0) {
//!             match listener.accept() {
//!                 Ok((mut stream, _)) => stream.write_all(b"hello")?,
//!                 Err(error) if error.kind() == ErrorKind::WouldBlock => {}
//!                 Err(error) => return Err(error),
//!             }
//!         } else if event.is_readable() {
//!             match client.read_to_string(&mut answer) {
//!                 Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
//!                 _ => {}
//!             }
//!         }
//!     }
//! }
//! assert_eq!(answer, "hello");
//! # Ok(())
//! # }
//! ```

mod listener;
mod notifier;
mod stream;

pub use listener::Listener;
pub use stream::Stream;
