//! Parses a chain's membership record and snapshot, and feeds frames to a replica in each role.

#![no_main]

use aqueduct::chain::{
    Ack, Chain, Frame, FrameBuffer, Member, Replica, Snapshot, State, Store, Write,
};
use aqueduct::msg::{Codec, Postcard};
use aqueduct::time::Time;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(chain) = Chain::decode(bytes) {
        assert_eq!(Chain::decode(&chain.encode()), Ok(chain));
    }
    // Random input would otherwise fail at the magic number and the checksum.
    let mut file = [b"AQCS\x01", bytes].concat();
    file.extend(crc32c::crc32c(&file).to_be_bytes());
    let mut state = State::default();
    if let Ok(snapshot) = Snapshot::<Store>::decode(&file) {
        let again = Snapshot::<Store>::decode(&snapshot.encode().expect("a store is serializable"));
        assert_eq!(
            again.expect("it is valid").state.machine(),
            snapshot.state.machine()
        );
        state = snapshot.state;
    }
    let mut frames = FrameBuffer::default();
    frames.push(bytes);
    while let Ok(Some(_)) = frames.pop::<Frame>() {}
    for lease in 1..=4 {
        drive(state.clone(), lease, bytes);
    }
});

/// Feeds messages, each with a one-byte length prefix, to the replica that holds `lease`.
fn drive(state: State<Store>, lease: u64, mut bytes: &[u8]) {
    let member = |id| Member {
        id,
        address: String::new(),
        lease: id,
        since: 1,
    };
    let chain = Chain {
        id: 1,
        machine: "store".into(),
        epoch: 1,
        members: [1, 2, 3].map(member).into(),
        joiner: Some(member(4)),
    };
    let mut replica = Replica::new(state.clone(), Vec::new()).expect("the log is empty");
    replica.configure(&chain, lease);
    replica.extend_lease(Time::MAX);
    replica.open_downstream();
    if replica.needs_snapshot(1, state.index()) == Ok(true) {
        replica.install(1, state);
    }
    while let Some((message, rest)) = bytes
        .split_first()
        .and_then(|(len, rest)| rest.split_at_checked(usize::from(*len)))
    {
        bytes = rest;
        if let Ok(Frame::Append(append)) = Postcard.decode(message) {
            let _ = replica.handle_append(append);
        } else if let Ok(ack) = Postcard.decode::<Ack>(message) {
            let _ = replica.handle_ack(ack);
        } else if let Ok(write) = Postcard.decode::<Write>(message) {
            let _ = replica.propose(Time::ZERO, write);
        }
        replica.poll_persist();
        replica.on_persisted();
        while replica.poll_append().is_some() || replica.poll_ack().is_some() {}
        assert!(replica.committed() <= replica.last());
    }
}
