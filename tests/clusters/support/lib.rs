//! What the tests of Raft, the store and the chain share.

pub mod archive;
pub mod faulty_disk;
pub mod history;
pub mod linearizability;
pub mod mode;
pub mod paths;
pub mod register;
pub mod tcp_only;
