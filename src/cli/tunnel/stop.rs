//! The signals that stop a tunnel.

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::error::{Code, Error};

/// Returns a channel with a message for each SIGINT, SIGTERM or SIGHUP.
pub(crate) fn signals() -> Result<mpsc::Receiver<()>, Error> {
    let (sender, receiver) = mpsc::channel(2);
    let installed = ctrlc::set_handler(move || _ = sender.try_send(()));
    installed.map_err(|error| {
        Error::new(
            Code::Other,
            format!("cannot start a thread for signals: {error}"),
        )
    })?;
    Ok(receiver)
}

/// The same signals for a listening tunnel, which tells SIGHUP from the others.
pub(super) struct Stop {
    #[cfg(unix)]
    signals: [Signal; 3],
    #[cfg(not(unix))]
    signals: mpsc::Receiver<()>,
    has_hangup: bool,
}

impl Stop {
    pub(super) fn install() -> Result<Stop, Error> {
        #[cfg(unix)]
        let signals = {
            let failed = |error| Error::other(format!("cannot handle signals: {error}"));
            let install = |kind: fn() -> SignalKind| signal(kind()).map_err(failed);
            [
                install(SignalKind::interrupt)?,
                install(SignalKind::terminate)?,
                install(SignalKind::hangup)?,
            ]
        };
        #[cfg(not(unix))]
        let signals = signals()?;
        let has_hangup = false;
        Ok(Stop {
            signals,
            has_hangup,
        })
    }

    /// Waits for SIGINT, SIGTERM or SIGHUP.
    pub(super) async fn wait(&mut self) {
        #[cfg(unix)]
        {
            let [interrupt, terminate, hangup] = &mut self.signals;
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => self.has_hangup = true,
            }
        }
        #[cfg(not(unix))]
        self.signals.recv().await;
    }

    /// SIGHUP often asks for a reload, so it gives an error, after which a supervisor starts the
    /// service again.
    pub(super) fn into_result(self) -> Result<(), Error> {
        match self.has_hangup {
            true => Err(Error::new(Code::Interrupted, "stopped by SIGHUP")),
            false => Ok(()),
        }
    }
}
