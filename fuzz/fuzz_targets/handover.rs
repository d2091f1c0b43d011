//! Decodes the messages between processes that share a listener's port.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| aqueduct_net::check_handover_message(bytes));
