use super::super::failure::Failure;
use super::*;

fn every_frame() -> Vec<Frame> {
    let digest = Digest([7; 32]);
    vec![
        Frame::Directory { path: "a/b".into() },
        Frame::Part {
            length: 1 << 40,
            digest,
        },
        Frame::Start { offset: 5 },
        Frame::Data { length: DATA_MAX },
        Frame::End { digest },
        Frame::Failed {
            problem: Problem::DiskFull,
            text: "no space left".into(),
        },
        Frame::Hello { version: VERSION },
        Frame::Entry(Entry {
            kind: Kind::HardLink {
                digest,
                target: vec![b'p'; PATH_MAX],
            },
            name: vec![b'n'; NAME_MAX],
            properties: Properties {
                mode: 0o640,
                modified: Some(UNIX_EPOCH - Duration::from_millis(1_500)),
            },
            may_exist: true,
            ..Entry::default()
        }),
        Frame::Done { index: 3 },
        Frame::Rejected {
            index: 4,
            problem: Problem::Exists,
            text: "it exists".into(),
        },
        Frame::Cancel,
        Frame::Hole { length: DATA_MAX },
        Frame::Batch(longest_batch()),
        Frame::Verdict(Verdict::Different),
        Frame::Verdict(Verdict::Same),
        Frame::Verdict(Verdict::New),
    ]
}

fn longest_batch() -> Batch {
    Batch {
        last: vec![b'p'; PATH_MAX + 1 + NAME_MAX],
        is_directory: false,
        is_archive: true,
        count: 512,
        digests: [1, 2, 3].map(|it| Digest([it; 32])),
    }
}

#[test]
fn oversized_batch_is_rejected() {
    let bytes = encoded(&Frame::Batch(Batch {
        count: 513,
        ..longest_batch()
    }));
    assert!(matches!(
        Frame::read(&mut &bytes[..]),
        Err(FrameError::Malformed(_))
    ));
}

fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.write(&mut bytes).unwrap();
    bytes
}

#[test]
fn every_frame_round_trips() {
    for frame in every_frame() {
        assert_eq!(Frame::read(&mut &encoded(&frame)[..]).unwrap(), frame);
    }
}

#[test]
fn truncated_frame_is_not_a_clean_eof() {
    for frame in every_frame() {
        let bytes = encoded(&frame);
        for length in 0..bytes.len() {
            let error = Frame::read(&mut &bytes[..length]).unwrap_err();
            assert_eq!(
                matches!(error, FrameError::Ended),
                length == 0,
                "{frame:?}, {length}"
            );
        }
    }
}

#[test]
fn huge_length_is_rejected_for_every_frame_kind() {
    for kind in 0..=u8::MAX {
        let bytes = [kind, 0xff, 0xff, 0xff, 0xff];
        let error = Frame::read(&mut &bytes[..]).unwrap_err();
        assert!(
            matches!(error, FrameError::Malformed(_)),
            "kind {kind}: {error}"
        );
    }
}

#[test]
fn empty_data_frame_is_rejected() {
    assert!(matches!(
        Frame::read(&mut &[4, 0, 0, 0, 0][..]),
        Err(FrameError::Malformed(_))
    ));
}

#[test]
fn error_codes_round_trip() {
    for problem in Problem::ALL {
        assert_eq!(Problem::from_code(problem.code()), problem);
    }
    assert_eq!(Problem::from_code(200), Problem::Other);
}

#[test]
fn failure_text_is_truncated_and_escaped() {
    let text = format!("\x1b[2J{}", "é".repeat(TEXT_MAX));
    let bytes = encoded(&Frame::Failed {
        problem: Problem::Other,
        text,
    });
    let failure = Failure::unexpected(Frame::read(&mut &bytes[..]).unwrap());
    let kept = "é".repeat((TEXT_MAX - 4) / 2);
    assert_eq!(
        failure.to_string(),
        format!(r"the peer reports: \u{{1b}}[2J{kept}")
    );
}
