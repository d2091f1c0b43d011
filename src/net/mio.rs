//! Non-blocking streams and listeners that follow `mio::net`, on Linux.
//!
//! Events are edge-triggered, as those of a TCP socket in epoll. Each arrival of data or of a
//! connection raises one, and so do free space after a full buffer, a closed half and an error. A
//! stream or listener needs two file descriptors for this.
//!
//! A program must therefore accept and read until `WouldBlock`. A failure can raise two events:
//! both report the error, and only the second is writable. Data that is read before its
//! event is polled can leave a spurious event, as mio allows. There are no priority events.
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
//!             loop {
//!                 match listener.accept() {
//!                     Ok((mut stream, _)) => stream.write_all(b"hello")?,
//!                     Err(error) if error.kind() == ErrorKind::WouldBlock => break,
//!                     Err(error) => return Err(error),
//!                 }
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
mod mirror;
mod notifier;
mod stream;

pub use listener::Listener;
pub use stream::Stream;
