//! Unusual names, special files, and files that the receiver did not create.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::protocol::{Frame, Problem};
use super::{HELLO, TestDirs, accept, content, data, fake_receiver, offer, send, sha256};
use crate::programs::examples::process::Output;

const RESUMED: &str = "resumed after";

fn make_fifo(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

fn entries(dirs: &TestDirs) -> usize {
    fs::read_dir(dirs.inbox()).unwrap().count()
}

/// Transfers `bytes` as the file `f`, checks the result, and returns the sender's output.
fn transfer(dirs: &TestDirs, bytes: &[u8], options: &[&str]) -> Output {
    let receiver = dirs.receiver(&["--once", "--force"]);
    let output = send(&[&dirs.source("f", bytes)], options, &receiver.address).finish();
    output.expect(0);
    receiver.process.finish().expect(0);
    assert_eq!(dirs.received("f"), bytes);
    output
}

#[test]
fn an_unrelated_dot_part_file_is_kept() {
    for options in [&[][..], &["--resume"]] {
        for other in ["", "precious", "longer than the file that is offered"] {
            let dirs = TestDirs::new();
            fs::write(dirs.inbox().join("f.part"), other).unwrap();
            let output = transfer(&dirs, b"the new content", options);
            assert!(!output.stdout.contains(RESUMED), "{output:?}");
            assert_eq!(dirs.received("f.part"), other.as_bytes(), "{options:?}");
            assert_eq!(entries(&dirs), 2);
        }
    }
}

#[test]
fn special_file_with_part_extension_is_ignored() {
    let makers: [fn(&Path); 4] = [
        make_fifo,
        |path| fs::create_dir(path).unwrap(),
        |path| symlink("../from/prefix", path).unwrap(),
        |path| symlink("missing", path).unwrap(),
    ];
    for make in makers {
        let dirs = TestDirs::new();
        let prefix = dirs.source("prefix", b"ab");
        let path = dirs.inbox().join("f.part");
        make(&path);
        let inode = path.symlink_metadata().unwrap().ino();
        transfer(&dirs, b"abcd", &["--resume"]);
        assert_eq!(path.symlink_metadata().unwrap().ino(), inode);
        assert_eq!(fs::read(prefix).unwrap(), b"ab");
        assert_eq!(entries(&dirs), 2);
    }
}

#[test]
fn legacy_partial_file_is_used_only_with_resume_flag() {
    let whole = content(600_000);
    for length in [1, 300_000, whole.len()] {
        let dirs = TestDirs::new();
        let legacy = dirs.inbox().join("f.part");
        fs::write(&legacy, &whole[..length]).unwrap();
        let inode = legacy.metadata().unwrap().ino();
        transfer(&dirs, &whole, &[]);
        assert_eq!(dirs.received("f.part"), whole[..length]);

        let output = transfer(&dirs, &whole, &["--resume"]);
        assert!(output.stdout.contains(RESUMED), "{output:?}");
        assert_eq!(dirs.inbox().join("f").metadata().unwrap().ino(), inode);
        assert_eq!(entries(&dirs), 1);
    }
}

#[test]
fn hard_link_to_partial_file_is_not_modified() {
    let whole = content(600_000);
    for name in ["f.part".to_owned(), TestDirs::partial("f")] {
        for (linked, resumes) in [(&whole[..300_000], true), (b"precious", false)] {
            let dirs = TestDirs::new();
            let backup = dirs.source("backup", linked);
            fs::hard_link(&backup, dirs.inbox().join(&name)).unwrap();
            let output = transfer(&dirs, &whole, &["--resume"]);
            assert_eq!(output.stdout.contains(RESUMED), resumes, "{output:?}");
            assert!(fs::read(backup).unwrap() == linked, "{name}");
        }
    }
}

#[test]
fn read_only_partial_file_is_copied_to_resume() {
    let dirs = TestDirs::new();
    let legacy = dirs.inbox().join("f.part");
    fs::write(&legacy, "ab").unwrap();
    fs::set_permissions(&legacy, fs::Permissions::from_mode(0o444)).unwrap();
    let output = transfer(&dirs, b"abcd", &["--resume"]);
    assert!(output.stdout.contains(RESUMED), "{output:?}");
    assert_eq!(dirs.received("f.part"), b"ab");
}

#[test]
fn failed_digest_check_leaves_existing_partial_file_unchanged() {
    let dirs = TestDirs::new();
    fs::write(dirs.inbox().join("f.part"), "precious").unwrap();
    let receiver = dirs.receiver(&["--once"]);
    let stream = receiver.fake_sender();
    assert!(matches!(
        offer(&stream, "f", 12),
        Frame::Part { length: 8, .. }
    ));
    data(&stream, b"tail");
    let digest = sha256(b"differentail");
    Frame::End { digest }.write(&mut &stream).unwrap();
    assert!(matches!(
        Frame::read(&mut &stream),
        Ok(Frame::Rejected {
            problem: Problem::DigestMismatch,
            ..
        })
    ));
    drop(stream);
    receiver.process.finish().expect(9);
    assert_eq!(dirs.received("f.part"), b"precious");
    assert_eq!(entries(&dirs), 1);
}

#[test]
fn the_sender_refuses_special_files_without_waiting() {
    let dirs = TestDirs::new();
    let (fifo, link) = (dirs.inbox().join("fifo"), dirs.inbox().join("link"));
    make_fifo(&fifo);
    symlink(&fifo, &link).unwrap();
    let receiver = dirs.receiver(&[]);
    for path in [&fifo, &link, Path::new("/dev/null"), &dirs.inbox()] {
        let output = send(&[path], &[], &receiver.address).finish();
        output.expect_error(3, "not a plain file");
    }
}

#[test]
fn the_sender_refuses_a_file_that_becomes_a_fifo() {
    let dirs = TestDirs::new();
    let (first, second) = (dirs.source("first", b"1"), dirs.source("second", b""));
    let (sender, mut stream) = fake_receiver(&[&first, &second], &[]);
    fs::remove_file(&second).unwrap();
    make_fifo(&second);
    HELLO.write(&mut stream).unwrap();
    let digest = sha256(b"1");
    assert_eq!(accept(&stream, "first", b"1"), Frame::End { digest });
    Frame::Done { index: 0 }.write(&mut stream).unwrap();
    assert!(matches!(Frame::read(&mut stream), Ok(Frame::Failed { .. })));
    drop(stream);
    sender
        .finish()
        .expect_error(3, "second: it is not a plain file");
}

#[test]
fn names_that_are_legal_on_unix_arrive_unchanged() {
    let dirs = TestDirs::new();
    let long = ["1", "2"].map(|end| "n".repeat(254) + end);
    let mut names = vec![
        "a.part",
        "a",
        "dump-12:30:00.sql",
        "aux.c",
        "dot.",
        "space ",
    ];
    names.extend(["..\\up", "C:", "why?", &long[0], &long[1]]);
    let source = |name: &&str| dirs.source(name, name.as_bytes());
    let paths: Vec<_> = names.iter().map(source).collect();
    let paths: Vec<_> = paths.iter().map(PathBuf::as_path).collect();
    let receiver = dirs.receiver(&["--once"]);
    send(&paths, &["--resume"], &receiver.address)
        .finish()
        .expect(0);
    for name in &names {
        assert_eq!(dirs.received(name), name.as_bytes());
    }
    assert_eq!(entries(&dirs), names.len());
}

#[cfg(target_os = "linux")]
#[test]
fn a_name_that_is_not_utf_8_arrives_unchanged() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let mut stream = receiver.fake_sender();
    let (name, digest) = (b"caf\xe9", sha256(b""));
    assert_eq!(offer(&stream, name, 0), Frame::Part { length: 0, digest });
    Frame::End { digest }.write(&mut stream).unwrap();
    assert_eq!(Frame::read(&mut stream).unwrap(), Frame::Done { index: 0 });
    drop(stream);
    let output = receiver.process.finish();
    assert!(output.stdout.contains(r"received caf\xe9 "), "{output:?}");
    assert!(dirs.inbox().join(OsStr::from_bytes(name)).is_file());
}

#[test]
fn file_that_changes_after_its_offer_is_canceled_and_offered_again() {
    let dirs = TestDirs::new();
    let path = dirs.source("a", b"old");
    let (sender, mut stream) = fake_receiver(&[&path], &["--resume"]);
    HELLO.write(&mut stream).unwrap();
    assert!(matches!(Frame::read(&mut stream), Ok(Frame::Entry(_))));
    dirs.source("a", b"newer");
    let (length, digest) = (0, sha256(b""));
    Frame::Part { length, digest }.write(&mut stream).unwrap();
    assert_eq!(Frame::read(&mut stream).unwrap(), Frame::Cancel);
    let digest = sha256(b"newer");
    assert_eq!(accept(&stream, "a", b"newer"), Frame::End { digest });
    Frame::Done { index: 1 }.write(&mut stream).unwrap();
    assert!(Frame::read(&mut stream).is_err());
    drop(stream);
    sender.finish().expect(0);
}

#[test]
fn control_characters_in_names_are_printed_as_escapes() {
    let dirs = TestDirs::new();
    let name = "a\x1b[2J\r\u{9b}\nverified: forged";
    let path = dirs.source(name, b"content");
    let receiver = dirs.receiver(&[]);
    let run = |path: &Path| send(&[path], &[], &receiver.address).finish();
    let mut outputs = vec![run(&path), run(&path), run(&path.with_extension("missing"))];
    outputs.push(run(Path::new("--a\u{9b}\r")));
    receiver.process.interrupt();
    outputs.push(receiver.process.finish());
    assert_eq!(dirs.received(name), b"content");
    for (output, code) in outputs.iter().zip([0, 10, 3, 2, 130]) {
        output.expect(code);
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(text.contains(r"\u{9b}"), "{text:?}");
        assert!(
            !text.contains(|char: char| char.is_control() && char != '\n'),
            "{text:?}"
        );
        assert!(!text.contains("\nverified: forged"), "{text:?}");
    }
}
