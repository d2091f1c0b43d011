//! Keeps a server accepting after an error.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// The pause after a failed `accept`. The usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Logs an error of `accept`, and returns the pause before the next call.
pub(super) fn pause_after(error: &io::Error) -> Option<Sleep> {
    match error.kind() {
        // A client has left the queue, which must not delay the others.
        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset => None,
        _ => {
            let error = error.to_string();
            aqueduct_proto::log!(ERROR, %error, "cannot accept a connection");
            Some(sleep(ACCEPT_PAUSE))
        }
    }
}
