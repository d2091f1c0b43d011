//! Compiles the Rust blocks of the pages that need `secure`, `raft`, `kv` or `chain`.
//! `src/lib.rs` includes the other pages.
//!
//! Mark these blocks `no_run,standalone_crate`. rustdoc then only type-checks them, and neither
//! generates code nor links.

#[cfg(doctest)]
#[doc = include_str!("../../../docs/CHAIN.md")]
struct Chain;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/KV.md")]
struct Kv;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/RAFT.md")]
struct Raft;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/SECURITY.md")]
struct Security;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/TUTORIAL.md")]
struct Tutorial;
