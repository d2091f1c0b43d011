//! What only aqueduct's own drivers and fuzzers use. It may change in any release.

mod host;

pub use self::host::config_for_host;
pub use crate::drive::{
    Buffer, Delivery, Destination, Flushed, News, OneSocket, Received, Room, SendOutcome, Sockets,
    flush, poll_probe,
};
pub use crate::endpoint::handshakes::{Handshakes, SignedFlight};
pub use crate::endpoint::peers::{Origin, Peers, Report, Sighting};
pub use crate::endpoint::table::local_cid;
pub use crate::fec::sliding::{SlidingDecoder, SlidingRepair};
pub use crate::fec::{Block, Decoder, Encoder, Repair};
pub use crate::recovery::{PacerLock, PeerPacer};
pub use crate::stream::{Assembler, AssemblerError, Inserted};
