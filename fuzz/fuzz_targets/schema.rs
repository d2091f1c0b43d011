//! Parses the description of a peer's types, and compares it with those of a program and with itself.
//! It also parses stored checksums.

#![no_main]

use aqueduct::chain::{StateMachine, Store};
use aqueduct::raft::internal::{Audit, InUse, Schema};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = Audit::open(Some(bytes));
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
