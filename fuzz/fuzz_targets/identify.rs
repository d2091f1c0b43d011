//! Checks the identity records that Raft nodes exchange in IDENTIFY.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    #[cfg(fuzzing)]
    aqueduct::raft::internal::check_admission(bytes);
    #[cfg(not(fuzzing))]
    panic!(
        "run this with cargo-fuzz; {} bytes were not checked",
        bytes.len()
    );
});
