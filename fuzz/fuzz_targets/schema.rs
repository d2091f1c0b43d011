//! Parses the description of a peer's types, and compares it with those of a program and with itself.
//! It also parses a stored checksum, a member's checksums, and a leader's split.

#![no_main]

use aqueduct::chain::{StateMachine, Store};
use aqueduct::msg::{Codec, Postcard};
use aqueduct::raft::internal::{Audit, Checksums, InUse, Schema, Split};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok((split, own, received)) =
        Postcard.decode::<(Split, Vec<_>, Vec<(u64, Checksums)>)>(bytes)
    {
        let mut audit = Audit::open(1, None).expect("no record is valid");
        let _ = split.to_string();
        audit.follow(split);
        own.into_iter().for_each(|it| audit.record(it));
        let members = received.iter().map(|it| it.0).take(16).collect();
        for (id, checksum) in received {
            let _ = audit.on_received(id, checksum);
        }
        let next = audit.compare(&members);
        let listed = Vec::from_iter(next.groups().flatten());
        let distinct = std::collections::BTreeSet::from_iter(&listed);
        assert_eq!(distinct.len(), listed.len());
    }
    let _ = Audit::open(1, Some(bytes)).map(|mut it| it.unsaved(true));
    let Ok(theirs) = Schema::decode(bytes) else {
        return;
    };
    static OURS: std::sync::LazyLock<Schema> =
        std::sync::LazyLock::new(Schema::of::<Store, <Store as StateMachine>::Command, ()>);
    let (state, commands) = (Some(0), Some(0));
    for ours in [&*OURS, &theirs] {
        let _ = ours.check_member(&theirs);
        let _ = ours.may_read_command(0, &bytes[bytes.len() / 2..]);
        if let Ok(merged) = ours.adopt(Some(bytes), InUse { state, commands }) {
            Schema::decode(&merged).expect("a merged schema is valid");
        }
    }
});
