//! The refusal of peers that are older than 0.2.0.

use std::fs;
use std::io::Write;

use super::protocol::{Frame, PREFACE, Problem};
use super::{Receiver, Stream, TestDirs, fake_receiver};

/// Sends `Directory` frames, offers the 4-byte file `a` in a frame of kind 1, and returns the reply.
fn begin(receiver: &Receiver, directories: &[&str], flags: u8) -> Frame {
    let mut stream = Stream::connect(&receiver.address).unwrap();
    let mut bytes = PREFACE.to_vec();
    for path in directories.iter().map(|it| it.as_bytes().to_vec()) {
        Frame::Directory { path }.write(&mut bytes).unwrap();
    }
    bytes.extend([1, 0, 0, 0, 10, 0, 0, 0, 0, 0, 0, 0, 4, flags, b'a']);
    stream.write_all(&bytes).unwrap();
    Frame::read(&mut stream).unwrap()
}

#[test]
fn sender_of_version_1_is_asked_to_upgrade() {
    let text = "the sender is too old; upgrade it";
    for (directories, flags) in [(&[][..], 15), (&[], 16), (&["t"], 16), (&["t", "t/u"], 15)] {
        let dirs = TestDirs::new();
        let receiver = dirs.receiver(&["--once"]);
        let reply = begin(&receiver, directories, flags);
        let (problem, text) = (Problem::Protocol, text.to_owned());
        receiver.process.finish().expect_error(11, &text);
        assert_eq!(reply, Frame::Failed { problem, text });
        assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), 0);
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
