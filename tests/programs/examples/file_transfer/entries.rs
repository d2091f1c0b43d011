//! Links, and the bound on open files.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;

use super::protocol::{Entry, Frame, Kind, OPEN_MAX, Problem};
use super::{Receiver, Stream, TestDirs, sha256};

fn entry(name: &str, kind: Kind) -> Frame {
    let (name, resume, may_exist) = (name.into(), true, true);
    Frame::Entry(Entry {
        kind,
        name,
        resume,
        may_exist,
        ..Entry::default()
    })
}

/// Greets the receiver, and sends `frames`.
fn start(receiver: &Receiver, frames: impl IntoIterator<Item = Frame>) -> Stream {
    let (mut stream, mut bytes) = (receiver.fake_sender(), Vec::new());
    for frame in frames {
        frame.write(&mut bytes).unwrap();
    }
    stream.write_all(&bytes).unwrap();
    stream
}

#[test]
fn received_links_are_never_followed() {
    let dirs = TestDirs::new();
    let (secret, digest) = (dirs.source("secret", b""), sha256(b""));
    let receiver = dirs.receiver(&["--force"]);
    let symlink = |name, target: &str| {
        entry(
            name,
            Kind::Symlink {
                target: target.into(),
            },
        )
    };
    let hard_link = |target: &str| {
        entry(
            "hard",
            Kind::HardLink {
                digest,
                target: target.into(),
            },
        )
    };
    let frames = [
        symlink("out", "../from"),
        symlink("file", "../from/secret"),
        hard_link("out/secret"),
        hard_link("file"),
        hard_link("../from/secret"),
        entry("out", Kind::DirectoryEnd),
        Frame::Directory { path: "out".into() },
        entry("new", Kind::Directory),
        symlink("link", "x"),
        entry("secret", Kind::File),
        Frame::Start { offset: 0 },
        Frame::End { digest },
        Frame::Directory { path: Vec::new() },
        entry("out", Kind::Directory),
    ];
    let mut stream = start(&receiver, frames);
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let replies = std::iter::from_fn(|| Frame::read(&mut stream).ok());
    let rejected = Vec::from_iter(replies.filter_map(|reply| match reply {
        Frame::Rejected { index, .. } => Some(index),
        _ => None,
    }));
    assert_eq!(rejected, Vec::from_iter(2..=9));
    assert_eq!(fs::read_dir(secret.parent().unwrap()).unwrap().count(), 1);
    assert_eq!(secret.metadata().unwrap().nlink(), 1);
}

#[test]
fn open_offers_are_bounded() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let offers = (0..=OPEN_MAX).map(|it| entry(&it.to_string(), Kind::File));
    let mut stream = start(&receiver, offers);
    let mut replies = std::iter::from_fn(|| Frame::read(&mut stream).ok());
    let last = replies.find(|it| !matches!(it, Frame::Part { .. }));
    assert!(
        matches!(
            last,
            Some(Frame::Failed {
                problem: Problem::Protocol,
                ..
            })
        ),
        "{last:?}"
    );
}
