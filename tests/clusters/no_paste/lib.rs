//! `porcupine-rs` depends on `paste`, which nobody maintains (RUSTSEC-2024-0436), for its own tests alone. It gets this instead.
