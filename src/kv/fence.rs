//! Fencing tokens, which protect a resource from stale lock holders.
//!
//! A paused holder does not notice that its lease has expired. Each new holder therefore gets a
//! higher token, and the resource rejects tokens below the highest that it has seen.
//!
//! ```text
//!   A: token 33 ----- paused -------------------> write(33)  refused
//!   B:                      token 34 -> write(34) taken
//! ```

/// The highest token that a resource has seen. Store it with the resource, and as durably as the
/// resource's own data.
///
/// ```
/// # mod aqueduct { pub use aqueduct_kv as kv; }
/// use aqueduct::kv::fence::Gate;
///
/// let mut gate = Gate::new(0);
/// assert!(gate.check(33).is_ok());
/// assert!(gate.check(34).is_ok());
/// assert!(gate.check(33).is_err());
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Gate {
    highest: u64,
}

/// The error for a stale token, whose lock has been lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("fencing token {token} is older than {highest}: the lock was lost")]
pub struct Fenced {
    /// The rejected token.
    pub token: u64,
    /// The highest token seen.
    pub highest: u64,
}

impl Gate {
    /// Creates a gate from the highest token that its resource has seen, or 0 if it has seen none.
    pub fn new(highest: u64) -> Self {
        Gate { highest }
    }

    /// Accepts a token, and rejects lower ones from then on.
    ///
    /// # Errors
    /// If a higher token has been seen.
    pub fn check(&mut self, token: u64) -> Result<(), Fenced> {
        let highest = self.highest;
        if token < highest {
            return Err(Fenced { token, highest });
        }
        self.highest = token;
        Ok(())
    }

    /// Returns the highest token seen so far. Store it with the resource.
    pub fn highest(&self) -> u64 {
        self.highest
    }
}

/// A resource protected by a fencing token check.
///
/// ```
/// # mod aqueduct { pub use aqueduct_kv as kv; }
/// use aqueduct::kv::fence::FencedStore;
///
/// let mut file = FencedStore::new(Vec::new());
/// file.check(34)?.extend_from_slice(b"of the second holder");
/// assert!(file.check(33).is_err(), "the first was paused, and comes too late");
/// # Ok::<(), aqueduct::kv::fence::Fenced>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct FencedStore<S> {
    gate: Gate,
    store: S,
}

impl<S> FencedStore<S> {
    /// Wraps a resource that has seen no token.
    pub fn new(store: S) -> Self {
        let gate = Gate::default();
        FencedStore { gate, store }
    }

    /// Grants access to the holder of `token`.
    ///
    /// # Errors
    /// If a higher token has been seen.
    pub fn check(&mut self, token: u64) -> Result<&mut S, Fenced> {
        self.gate.check(token)?;
        Ok(&mut self.store)
    }

    /// Returns the resource for reading, without a token.
    pub fn inner(&self) -> &S {
        &self.store
    }
}
