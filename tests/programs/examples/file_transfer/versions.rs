//! The first frame of a transfer must name a version that the receiver has.

use std::fs;
use std::io::Write;

use super::protocol::{Frame, PREFACE, Problem};
use super::{Stream, TestDirs};

#[test]
fn sender_without_a_known_version_is_refused() {
    let directory = Frame::Directory { path: "t".into() };
    for first in [Frame::Hello { version: 1 }, directory] {
        let dirs = TestDirs::new();
        let receiver = dirs.receiver(&["--once"]);
        let mut stream = Stream::connect(&receiver.address).unwrap();
        let mut bytes = PREFACE.to_vec();
        first.write(&mut bytes).unwrap();
        stream.write_all(&bytes).unwrap();
        let reply = Frame::read(&mut stream).unwrap();
        assert!(
            matches!(
                reply,
                Frame::Failed {
                    problem: Problem::Protocol,
                    ..
                }
            ),
            "{reply:?}"
        );
        receiver
            .process
            .finish()
            .expect_error(11, "unexpected frame");
        assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), 0);
    }
}
