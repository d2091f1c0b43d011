//! SHA-256, in Rust unless the program installs a faster implementation.
//!
//! A Cargo feature cannot make that choice, because the workspace would enable it for the examples too.

use std::sync::OnceLock;

use sha2::Digest;

static INSTALLED: OnceLock<fn() -> Box<dyn Engine>> = OnceLock::new();

/// The state of one computation.
pub trait Engine: Send + Sync {
    fn update(&mut self, bytes: &[u8]);
    fn finish(self: Box<Self>) -> [u8; 32];
    fn duplicate(&self) -> Box<dyn Engine>;
}

/// Chooses the implementation for later computations. Only the first call has an effect.
pub fn install(new: fn() -> Box<dyn Engine>) {
    INSTALLED.get_or_init(|| new);
}

impl Engine for sha2::Sha256 {
    fn update(&mut self, bytes: &[u8]) {
        Digest::update(self, bytes);
    }

    fn finish(self: Box<Self>) -> [u8; 32] {
        self.finalize().into()
    }

    fn duplicate(&self) -> Box<dyn Engine> {
        Box::new(self.clone())
    }
}

pub(crate) struct Sha256(Box<dyn Engine>);

impl Default for Sha256 {
    fn default() -> Self {
        Sha256(match INSTALLED.get() {
            Some(new) => new(),
            None => Box::new(sha2::Sha256::new()),
        })
    }
}

impl Clone for Sha256 {
    fn clone(&self) -> Self {
        Sha256(self.0.duplicate())
    }
}

impl Sha256 {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        self.0.finish()
    }
}
