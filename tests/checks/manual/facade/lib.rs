//! Stands in for `aqueduct` with the features `secure`, `raft`, `kv` and `chain`. Enabling them in
//! this workspace would add rustls, openraft and redb to the build of every example.

pub use aqueduct::*;
pub use aqueduct_chain as chain;
pub use aqueduct_kv as kv;
pub use aqueduct_raft as raft;
pub use aqueduct_secure as secure;
