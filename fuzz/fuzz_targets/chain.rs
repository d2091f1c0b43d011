//! Parses a chain's membership record and snapshot, and feeds messages to a replica in each role.

#![no_main]

use aqueduct::chain::internal::{
    Ack, Frame, FrameBuffer, Inventory, Offer, Overlap, Plan, Replica, Snapshot, State,
    StoredWatermark, Upward, Write, decode_value,
};
use aqueduct::chain::{Chain, Member, Store};
use aqueduct::msg::{Codec, Postcard};
use aqueduct::protocol::time::Time;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(chain) = Chain::decode(bytes) {
        assert_eq!(Chain::decode(&chain.encode()), Ok(chain));
    }
    let _ = (
        decode_value::<StoredWatermark>(bytes),
        decode_value::<Inventory>(bytes),
    );
    // Add a valid magic number and checksum, without which random input would be rejected at once.
    let mut state = State::default();
    for start in [b"AQCS\x01", b"AQCS\x02"] {
        let mut file = [start, bytes].concat();
        file.extend(crc32c::crc32c(&file).to_be_bytes());
        if let Ok(snapshot) = Snapshot::<Store>::decode(&file) {
            let encoded = snapshot.encode().expect("a store is serializable");
            let again = Snapshot::<Store>::decode(&encoded).expect("it is valid");
            assert_eq!(again.state.machine(), snapshot.state.machine());
            state = snapshot.state;
        }
    }
    let mut frames = FrameBuffer::default();
    frames.push(bytes);
    while let Ok(Some(_)) = frames.pop::<Frame>() {}
    let mut frames = FrameBuffer::default();
    frames.push(bytes);
    while let Ok(Some(_)) = frames.pop::<Upward>() {}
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
    replica.overlap(&state);
    if bytes.len().is_multiple_of(2) && replica.needs_snapshot(1, state.index()) == Ok(true) {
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
            replica.start_branch(1);
            let _ = replica.propose(Time::ZERO, write);
        } else if let Ok(Upward::Recorded(report)) = Postcard.decode(message) {
            let _ = replica.handle_commit_report(report);
        } else if let Ok(Upward::Start(Some(index))) = Postcard.decode(message) {
            replica.open_downstream_after(index);
        } else if let Ok(offer) = Postcard.decode::<Offer>(message)
            && let Ok(Plan::Join(Overlap::All | Overlap::Committed)) = replica.plan(1, &offer)
        {
            replica.resume(1, &offer);
        }
        replica.poll_persist();
        replica.on_persisted();
        while replica.poll_append().is_some() || replica.poll_ack().is_some() {}
        replica.on_marked(replica.mark());
        while replica.poll_commit_report().is_some() || replica.poll_recorded_outcome().is_some() {}
        assert!(replica.committed() <= replica.last());
    }
}
