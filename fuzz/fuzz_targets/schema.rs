//! Parses the description of a peer's types, and compares it with those of a program and with itself.
//! It also parses a stored checksum, and a member's report of its checksums.

#![no_main]

use aqueduct::chain::{StateMachine, Store};
use aqueduct::msg::{Codec, Postcard};
use aqueduct::raft::internal::{Audit, InUse, Report, Schema};
use aqueduct::time::Time;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let clock = || Time::ZERO;
    if let Ok(report) = Postcard.decode::<Report>(bytes) {
        let mut audit = Audit::open(1, vec![7], None, clock).expect("no record is valid");
        audit.record(
            report
                .sent
                .unwrap_or((1, Postcard.decode(&[0]).expect("a digest"))),
        );
        audit.compare(2, &report);
    }
    let _ = Audit::open(1, vec![7], Some(bytes), clock).map(|mut it| it.unsaved(true));
    let Ok(theirs) = Schema::decode(bytes) else {
        return;
    };
    static OURS: std::sync::LazyLock<Schema> =
        std::sync::LazyLock::new(Schema::of::<Store, <Store as StateMachine>::Command, ()>);
    let (state, commands) = (Some(0), Some(0));
    for ours in [&*OURS, &theirs] {
        let _ = (ours.check_member(&theirs), ours.layouts());
        let _ = ours.may_read_command(0, &bytes[bytes.len() / 2..]);
        if let Ok(merged) = ours.adopt(Some(bytes), InUse { state, commands }) {
            Schema::decode(&merged).expect("a merged schema is valid");
        }
    }
});
