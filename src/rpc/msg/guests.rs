//! [`Guests`]: the connections of a server, up to a bound, and whether further ones are served.

use std::io;
use std::sync::{Arc, Weak};

/// The connections of a server.
pub(super) struct Guests<L> {
    links: Vec<Weak<L>>,
    /// How many there ever were: each has a number.
    count: u64,
    /// Why no further calls are taken.
    leaves: Option<String>,
}

impl<L> Default for Guests<L> {
    fn default() -> Self {
        Guests {
            links: Vec::new(),
            count: 0,
            leaves: None,
        }
    }
}

impl<L> Guests<L> {
    /// Takes one more, which `start` begins, told its number and why it is turned away, if it is.
    ///
    /// # Errors
    /// If there are `most` already; those of `start`.
    pub(super) fn admit(
        &mut self,
        most: usize,
        start: impl FnOnce(u64, Option<&str>) -> io::Result<Arc<L>>,
    ) -> io::Result<()> {
        self.links.retain(|link| link.strong_count() > 0);
        if self.links.len() >= most {
            return Err(io::Error::other("too many connections"));
        }
        self.count += 1;
        let link = start(self.count, self.leaves.as_deref())?;
        self.links.push(Arc::downgrade(&link));
        Ok(())
    }

    /// From now on whoever comes is turned away.
    pub(super) fn leave(&mut self, why: &str) {
        self.leaves = Some(why.to_owned());
    }

    /// Those that are there.
    pub(super) fn links(&self) -> Vec<Arc<L>> {
        self.links.iter().filter_map(Weak::upgrade).collect()
    }
}
