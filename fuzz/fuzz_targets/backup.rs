//! Parses both kinds of backup, and a `RaftNode`'s snapshot. Any accepted state must survive a round trip.

#![no_main]

use aqueduct::chain::Store;
use aqueduct::kv::internal::{read_snapshot, write_snapshot};
use aqueduct::kv::{Limits, read_backup};
use aqueduct::raft::internal::{recode_backup, recode_snapshot};

const HEADER_BYTES: usize = 26;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let sealed = [bytes, &crc32c::crc32c(bytes).to_be_bytes()].concat();
    for file in [bytes, &sealed] {
        if let Ok(snapshot) = recode_snapshot::<Store>(file) {
            let again = recode_snapshot::<Store>(&snapshot).expect("it is valid");
            assert_eq!(again, snapshot);
        }
    }

    // Also try a copy with a corrected checksum, because random changes fail the checksum test.
    let mut corrected = bytes.to_vec();
    if let Some((content, sum)) = corrected
        .get_mut(HEADER_BYTES..)
        .and_then(|it| it.split_last_chunk_mut())
    {
        *sum = crc32c::crc32c(content).to_be_bytes();
    }
    let limits = Limits::default();
    for mut file in [bytes, &corrected] {
        if let Ok(backup) = recode_backup::<Store>(file) {
            recode_backup::<Store>(&backup).expect("it is valid");
        }
        if let Ok(backup) = read_backup(&mut file, &limits) {
            let mut snapshot = Vec::new();
            write_snapshot(&backup.state, &mut snapshot).expect("writing to memory succeeds");
            let state = read_snapshot(&mut &snapshot[..], &limits).expect("it is valid");
            assert_eq!(state, backup.state);
        }
    }
});
