//! Tracks a server's connections and enforces their limit.

use std::io;
use std::sync::{Arc, Weak};

/// The connections of a server.
pub(super) struct Connections<L> {
    links: Vec<Weak<L>>,
    /// The number of connections admitted so far, which is used to number them.
    count: u64,
    /// The reason for refusing new connections, once the server is shutting down.
    refusal: Option<String>,
}

impl<L> Default for Connections<L> {
    fn default() -> Self {
        Connections {
            links: Vec::new(),
            count: 0,
            refusal: None,
        }
    }
}

impl<L> Connections<L> {
    /// Admits a connection by calling `start` with its number and, during a shutdown, the reason
    /// for refusing it.
    ///
    /// # Errors
    /// If the connection limit is reached, or `start` fails.
    pub(super) fn admit(
        &mut self,
        limit: usize,
        start: impl FnOnce(u64, Option<&str>) -> io::Result<Arc<L>>,
    ) -> io::Result<()> {
        self.links.retain(|link| link.strong_count() > 0);
        if self.links.len() >= limit {
            return Err(io::Error::other("too many connections"));
        }
        self.count += 1;
        let link = start(self.count, self.refusal.as_deref())?;
        self.links.push(Arc::downgrade(&link));
        Ok(())
    }

    /// Makes all later connections be refused with this reason.
    pub(super) fn refuse_new(&mut self, why: &str) {
        self.refusal = Some(why.to_owned());
    }

    /// Returns the connections that still exist.
    pub(super) fn links(&self) -> Vec<Arc<L>> {
        self.links.iter().filter_map(Weak::upgrade).collect()
    }
}
