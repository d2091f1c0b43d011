//! Ctrl-C and SIGTERM.

use std::future::pending;

/// Installs the handler at once, and returns a future that waits for SIGINT or SIGTERM.
pub(crate) fn interrupted() -> impl Future<Output = ()> {
    let (tell, mut told) = tokio::sync::mpsc::channel(1);
    // If the handler cannot be installed, the signal keeps its default action and ends the process.
    let _ = ctrlc::set_handler(move || _ = tell.try_send(()));
    async move {
        if told.recv().await.is_none() {
            pending().await
        }
    }
}
