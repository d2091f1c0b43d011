//! Secure mode: against an attacker on the path in the simulator, and through each socket API.

mod alerts;
mod authority;
#[cfg(target_os = "linux")]
mod batches;
mod callbacks;
mod crowds;
mod custom_driver;
mod fast_handshake;
mod groups;
mod handshake;
pub(crate) mod identities;
mod key_updates;
mod keys;
mod packets;
mod path;
mod resumption;
mod slow_link;
mod sockets;
mod tls_info;
