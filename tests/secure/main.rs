//! Secure mode: against an attacker on the path in the simulator, and through each socket API.

mod handshake;
mod keys;
mod packets;
mod path;
mod sockets;
