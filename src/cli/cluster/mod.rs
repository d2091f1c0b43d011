//! Code shared by the `kv` and `chain` commands.

mod accepted;
pub(crate) mod bench;
pub(crate) mod demo;
pub(crate) mod escape;
pub(crate) mod keys;
pub(crate) mod output;
pub(crate) mod problems;
pub(crate) mod runtime;
pub(crate) mod timing;
