//! SHA-256 by ring, whose assembly code is fast even on a CPU without SHA instructions.

use aqueduct_tools::sha256::{self, Engine};
use ring::digest::{Context, SHA256};

struct Ring(Context);

pub(crate) fn install() {
    sha256::install(|| Box::new(Ring(Context::new(&SHA256))));
}

impl Engine for Ring {
    fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(self: Box<Self>) -> [u8; 32] {
        self.0
            .finish()
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes")
    }

    fn duplicate(&self) -> Box<dyn Engine> {
        Box::new(Ring(self.0.clone()))
    }
}
