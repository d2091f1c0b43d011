//! The beginnings of a sender of release 0.1.4, and the refusal of peers with only version 1.

use std::fs;
use std::io::Write;
use std::net::Shutdown;
use std::os::unix::fs::MetadataExt;

use super::protocol::{Frame, PREFACE, Problem};
use super::{HELLO, Receiver, Stream, TestDirs, data, fake_receiver, offer, sha256};

/// Sends `Directory` frames without a greeting.
fn begin(receiver: &Receiver, directories: &[&str]) -> Stream {
    let mut stream = Stream::connect(&receiver.address).unwrap();
    stream.write_all(&PREFACE).unwrap();
    for path in directories.iter().map(|it| it.as_bytes().to_vec()) {
        Frame::Directory { path }.write(&mut stream).unwrap();
    }
    stream
}

/// Offers the 4-byte file `a` in a frame of kind 1, and returns the reply.
fn offer_in_version_1(mut stream: &Stream, flags: u8) -> Frame {
    let frame = [1, 0, 0, 0, 10, 0, 0, 0, 0, 0, 0, 0, 4, flags, b'a'];
    stream.write_all(&frame).unwrap();
    Frame::read(&mut stream).unwrap()
}

#[test]
fn offer_with_flag_16_is_only_a_greeting() {
    for directories in [&[][..], &["discarded"]] {
        let dirs = TestDirs::new();
        let receiver = dirs.receiver(&["--once"]);
        let mut stream = begin(&receiver, directories);
        assert_eq!(offer_in_version_1(&stream, 16), HELLO);
        offer(&stream, "b", 4);
        data(&stream, b"abcd");
        let digest = sha256(b"abcd");
        Frame::End { digest }.write(&mut stream).unwrap();
        assert_eq!(Frame::read(&mut stream).unwrap(), Frame::Done { index: 0 });
        drop(stream);
        receiver.process.finish().expect(0);
        assert_eq!(dirs.received("b"), b"abcd");
        assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), 1);
    }
}

#[test]
fn directories_without_a_greeting_are_created_inside_the_inbox() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let mut stream = begin(&receiver, &["t", "t/private", "t/private", "t/z"]);
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(std::io::read_to_string(&mut stream).unwrap(), "");
    let mode = |name| dirs.inbox().join(name).metadata().unwrap().mode() & 0o777;
    assert_eq!([mode("t/private"), mode("t/z")], [0o700, mode("")]);

    let reply = Frame::read(&mut begin(&receiver, &["t", "../evil"])).unwrap();
    assert!(
        matches!(
            reply,
            Frame::Failed {
                problem: Problem::BadName,
                ..
            }
        ),
        "{reply:?}"
    );
    assert_eq!(fs::read_dir(dirs.root.path()).unwrap().count(), 2);
}

#[test]
fn sender_of_version_1_is_asked_to_upgrade() {
    let text = "the sender is too old; upgrade it";
    // Several directories look like a tree without files, so they exist before the offer arrives.
    for (directories, left) in [(&[][..], 0), (&["t"], 0), (&["t", "t/u"], 1)] {
        let dirs = TestDirs::new();
        let receiver = dirs.receiver(&["--once"]);
        let reply = offer_in_version_1(&begin(&receiver, directories), 15);
        let (problem, text) = (Problem::Protocol, text.to_owned());
        receiver.process.finish().expect_error(11, &text);
        assert_eq!(reply, Frame::Failed { problem, text });
        assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), left);
    }
}

#[test]
fn receiver_of_version_1_gets_no_file() {
    let dirs = TestDirs::new();
    let (sender, mut stream) = fake_receiver(&[&dirs.source("a", b"abcd")], &[]);
    let (problem, text) = (Problem::Protocol, "unknown frame type".into());
    Frame::Failed { problem, text }.write(&mut stream).unwrap();
    assert_eq!(std::io::read_to_string(stream).unwrap(), "");
    let message = "the receiver is too old; upgrade it";
    sender.finish().expect_error(11, message);
}
