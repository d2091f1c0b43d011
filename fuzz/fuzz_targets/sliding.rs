//! Checks that the sliding code restores only the bytes that were sent, in any order of packets, and
//! that forged packets are safe to decode.

#![no_main]

use aqueduct::protocol::wire::Offset;
use aqueduct_proto::fuzzing::Assembler;
use aqueduct_proto::fuzzing::{SlidingDecoder, SlidingRepair};
use libfuzzer_sys::arbitrary::{self, Arbitrary};

#[derive(Arbitrary, Debug)]
enum Step<'d> {
    /// Data arrives this far beyond the first missing byte.
    Data {
        ahead: u8,
        len: u8,
    },
    /// A window extends this far on both sides of the first missing byte.
    Repair {
        before: u16,
        after: u16,
        gap: u16,
        key: u16,
    },
    Forged {
        start: u64,
        payload: &'d [u8],
    },
    Read,
    FreeHistory,
}

fn content(start: u64, len: u64) -> Vec<u8> {
    (start..start + len)
        .map(|at| (at * 31 + at / 251) as u8)
        .collect()
}

libfuzzer_sys::fuzz_target!(|steps: Vec<Step<'_>>| {
    let (mut stream, mut decoder) = (Assembler::new(), SlidingDecoder::default());
    let mut is_genuine = true;
    stream.keep_history(48 << 10);
    for step in steps.into_iter().take(64) {
        let next = stream.rcv_nxt().get();
        match step {
            Step::Data { ahead, len } => {
                let start = next + u64::from(ahead);
                stream
                    .insert(Offset::new(start), &content(start, len.into()), Offset::MAX)
                    .expect("it fits");
            }
            Step::Repair {
                before,
                after,
                gap,
                key,
            } => {
                let start = next.saturating_sub((before % 4_096).into());
                let data = content(start, next - start + u64::from(after % 2_048));
                if let Some(sent) =
                    SlidingRepair::encode(Offset::new(start), &data, (gap % 520).into(), key)
                {
                    assert_eq!(
                        SlidingRepair::parse(start, &sent.payload()).as_ref(),
                        Some(&sent)
                    );
                    decoder.add(sent);
                }
            }
            Step::Forged { start, payload } => {
                if let Some(forged) = SlidingRepair::parse(start, payload) {
                    is_genuine = false;
                    decoder.add(forged);
                }
            }
            Step::Read => _ = stream.discard(),
            Step::FreeHistory => stream.shrink(),
        }
        decoder.forget_complete(&stream);
        assert!(decoder.memory() <= 4 << 10);
        if let Some((start, bytes)) = decoder.decode(&stream) {
            assert!(bytes.len() <= 8 << 10);
            if is_genuine {
                assert!(bytes == content(start.get(), bytes.len() as u64));
                stream.insert(start, &bytes, Offset::MAX).expect("it fits");
            }
        }
    }
});
