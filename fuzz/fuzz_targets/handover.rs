//! Decodes the messages between processes that share a listener's port.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    #[cfg(fuzzing)]
    aqueduct_net::check_handover_message(bytes);
    #[cfg(not(fuzzing))]
    panic!(
        "run this with cargo-fuzz; {} bytes were not checked",
        bytes.len()
    );
});
