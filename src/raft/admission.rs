//! Decides which nodes may take part, so that none with missing, older or foreign data does.
//!
//! Each node keeps a `ledger` with the `history` of every member's directory. Two nodes exchange those
//! in `identify`, and both reach the same `decision`. The `gate` holds the result, which may be a
//! `refusal`. `identity` and `keys` tie a file or a connection to a node ID.

pub(crate) mod decision;
pub(crate) mod gate;
pub(crate) mod history;
pub(crate) mod identify;
pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod log_handle;
pub(crate) mod refusal;
