//! Runs the `file_transfer` example as child processes, and checks their output, files and exit
//! codes. Covers success and every failure that its help lists.
//!
//! Where a peer must misbehave, the test acts as that peer, using the example's own frame types.

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use aqueduct::{Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};
use aqueduct_testkit::tier;
use aqueduct_testkit::wait::{bytes, eventually};
use aqueduct_tools::transfer::digest::{Digest, Hasher};
use aqueduct_tools::transfer::protocol::{self, Entry, Frame, PREFACE, Problem, VERSION};

use crate::programs::examples::process::{self, Running};

#[cfg(unix)]
mod entries;
#[cfg(unix)]
mod files;
#[cfg(unix)]
mod versions;

const EXAMPLE: &str = "file_transfer";
const HELLO: Frame = Frame::Hello { version: VERSION };

fn start(arguments: &[String]) -> Running {
    process::start(EXAMPLE, arguments)
}

/// A temporary directory with one subdirectory for source files and one for received files.
struct TestDirs {
    root: tempfile::TempDir,
}

impl TestDirs {
    fn new() -> TestDirs {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("from")).unwrap();
        fs::create_dir(root.path().join("into")).unwrap();
        TestDirs { root }
    }

    fn source(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.root.path().join("from").join(name);
        fs::write(&path, content).unwrap();
        path
    }

    /// Creates a sparse file of 8 GiB, which is too large to finish transferring during a test.
    fn huge_source(&self) -> PathBuf {
        let path = self.source("endless", b"");
        fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .unwrap()
            .set_len(8 << 30)
            .unwrap();
        path
    }

    fn inbox(&self) -> PathBuf {
        self.root.path().join("into")
    }

    fn received(&self, name: &str) -> Vec<u8> {
        fs::read(self.inbox().join(name)).unwrap()
    }

    fn has(&self, name: &str) -> bool {
        self.inbox().join(name).exists()
    }

    /// Returns the name of the partial file for `name`, which must be at most 100 bytes long.
    fn partial(name: &str) -> String {
        let hash = sha256(name.as_bytes()).to_string();
        format!("{name}.{}.file_transfer-v1.part", &hash[..16])
    }

    fn receiver(&self, options: &[&str]) -> Receiver {
        let mut arguments = receive_into(&self.inbox());
        arguments.extend(options.iter().map(ToString::to_string));
        Receiver::start(start(&arguments))
    }
}

fn receive_into(directory: &Path) -> Vec<String> {
    let directory = directory.to_str().unwrap();
    ["receive", "127.0.0.1:0", "--into", directory]
        .map(String::from)
        .to_vec()
}

/// A running `file_transfer receive` process.
struct Receiver {
    process: Running,
    address: String,
}

impl Receiver {
    fn start(mut process: Running) -> Receiver {
        let line = process.line();
        let address = line
            .strip_prefix("listening on ")
            .unwrap_or_else(|| panic!("{line}"));
        Receiver {
            address: address.to_owned(),
            process,
        }
    }

    /// Connects and exchanges greetings, so that the test can act as the sender.
    fn fake_sender(&self) -> Stream {
        let mut stream = Stream::connect(&self.address).unwrap();
        stream.write_all(&PREFACE).unwrap();
        HELLO.write(&mut stream).unwrap();
        assert_eq!(Frame::read(&mut stream).unwrap(), HELLO);
        stream
    }
}

/// Starts to send `files` to the test, and reads the sender's greeting.
fn fake_receiver(files: &[&Path], options: &[&str]) -> (Running, Stream) {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let sender = send(files, options, &listener.local_addr().unwrap().to_string());
    let (mut stream, mut preface) = (listener.accept().unwrap().0, [0; PREFACE.len()]);
    stream.read_exact(&mut preface).unwrap();
    assert_eq!(
        (preface, Frame::read(&mut stream).unwrap()),
        (PREFACE, HELLO)
    );
    (sender, stream)
}

fn send(files: &[&Path], options: &[&str], address: &str) -> Running {
    let mut arguments = vec!["send".to_owned()];
    arguments.extend(options.iter().map(ToString::to_string));
    arguments.extend(files.iter().map(|file| file.to_str().unwrap().to_owned()));
    arguments.push(address.to_owned());
    start(&arguments)
}

/// Returns pseudo-random bytes, which reveal misplaced data.
fn content(length: usize) -> Vec<u8> {
    bytes(1, length)
}

fn sha256(bytes: &[u8]) -> Digest {
    let mut hasher = Hasher::default();
    hasher.update(bytes);
    hasher.digest()
}

/// Offers a file, and returns the reply. If the receiver accepts, also sends `Start` with the
/// offset that the receiver proposed.
fn offer(mut stream: &Stream, name: impl AsRef<[u8]>, size: usize) -> Frame {
    Frame::Entry(Entry {
        name: name.as_ref().into(),
        size: u64::try_from(size).unwrap(),
        resume: true,
        ..Entry::default()
    })
    .write(&mut stream)
    .unwrap();
    let reply = Frame::read(&mut stream).unwrap();
    if let Frame::Part { length, .. } = reply {
        Frame::Start { offset: length }.write(&mut stream).unwrap();
    }
    reply
}

fn data(mut stream: &Stream, bytes: &[u8]) {
    Frame::Data {
        length: bytes.len(),
    }
    .write(&mut stream)
    .unwrap();
    stream.write_all(bytes).unwrap();
}

#[test]
fn demo_sends_and_verifies_a_random_file() {
    let output = start(&["--size", "3MiB", "--seed", "5"].map(String::from)).finish();
    output.expect(0);
    let last = output.stdout.lines().last().unwrap();
    let words: Vec<_> = last.split(' ').collect();
    assert_eq!(words[..2], ["verified:", "sha256"]);
    assert!(words[2].len() == 64 && words[2].bytes().all(|byte| byte.is_ascii_hexdigit()));
    assert_eq!(words[3..6], ["3145728", "bytes", "in"]);
    assert_eq!(words[7], "s");
    assert_eq!(words[9], "MiB/s),");
    assert_eq!(words[11], "retransmitted");
}

#[test]
fn demo_transfers_file_intact_over_an_impaired_network() {
    let faults = "--loss 0.05 --delay 2ms --reorder 0.1 --duplicate 0.02 --corrupt 0.01 --seed 7";
    let mut arguments = vec!["--size".to_owned(), "2MiB".to_owned()];
    arguments.extend(faults.split(' ').map(String::from));
    let output = start(&arguments).finish();
    output.expect(0);
    let relay = output
        .stdout
        .lines()
        .find(|line| line.starts_with("relay: "));
    let relay = relay.unwrap_or_else(|| panic!("no relay: {output:?}"));
    assert!(
        !relay.contains(" 0 lost") && !relay.contains(" 0 corrupted"),
        "{relay}"
    );
    let verified = output.stdout.lines().last().unwrap();
    assert!(verified.contains(" 2097152 bytes in "), "{verified}");
    assert!(!verified.contains(", 0 retransmitted"), "{verified}");
}

#[test]
fn several_files_keep_their_names_and_content() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let files = [
        ("empty", 0),
        ("one", 1),
        ("größe.bin", 262_145),
        ("two words", 3_000_000),
    ];
    let paths = files.map(|(name, length)| dirs.source(name, &content(length)));
    let output = send(
        &paths.each_ref().map(PathBuf::as_path),
        &[],
        &receiver.address,
    )
    .finish();
    output.expect(0);
    for (name, length) in files {
        assert_eq!(dirs.received(name), content(length), "{name}");
        let digest = sha256(&content(length));
        let line = format!("verified: sha256 {digest} {length} bytes in ");
        assert!(output.stdout.contains(&line), "{}", output.stdout);
    }
    let output = receiver.process.finish();
    output.expect(0);
    assert_eq!(output.stdout.matches("verified: ").count(), files.len());
    assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), files.len());
}

#[test]
fn two_senders_are_served_at_the_same_time() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let waiting = receiver.fake_sender();
    assert!(matches!(
        offer(&waiting, "waiting", 4),
        Frame::Part { length: 0, .. }
    ));
    let path = dirs.source("quick", b"quick");
    send(&[&path], &[], &receiver.address).finish().expect(0);
    data(&waiting, b"wait");
    Frame::End {
        digest: sha256(b"wait"),
    }
    .write(&mut &waiting)
    .unwrap();
    assert_eq!(
        Frame::read(&mut &waiting).unwrap(),
        Frame::Done { index: 0 }
    );
    assert_eq!(dirs.received("quick"), b"quick");
    assert_eq!(dirs.received("waiting"), b"wait");
}

#[test]
fn existing_file_is_replaced_only_with_force() {
    let dirs = TestDirs::new();
    fs::write(dirs.inbox().join("a"), "old").unwrap();
    let path = dirs.source("a", b"new");
    let receiver = dirs.receiver(&["--once"]);
    let output = send(&[&path], &[], &receiver.address).finish();
    output.expect_error(10, "a exists already");
    receiver
        .process
        .finish()
        .expect_error(10, "a exists already");
    assert_eq!(dirs.received("a"), b"old");

    let receiver = dirs.receiver(&["--once", "--force"]);
    send(&[&path], &[], &receiver.address).finish().expect(0);
    receiver.process.finish().expect(0);
    assert_eq!(dirs.received("a"), b"new");
}

#[test]
fn interrupted_transfer_resumes_from_the_partial_file() {
    let dirs = TestDirs::new();
    let (whole, half) = (content(2_000_000), 1_000_000);
    let receiver = dirs.receiver(&["--once"]);
    let stream = receiver.fake_sender();
    offer(&stream, "a", whole.len());
    whole[..half]
        .chunks(100_000)
        .for_each(|chunk| data(&stream, chunk));
    drop(stream);
    receiver
        .process
        .finish()
        .expect_error(8, "connection lost during a");
    assert!(!dirs.has("a"));
    assert_eq!(dirs.received(&TestDirs::partial("a")), whole[..half]);

    let receiver = dirs.receiver(&["--once"]);
    let path = dirs.source("a", &whole);
    let output = send(&[&path], &["--resume"], &receiver.address).finish();
    output.expect(0);
    assert!(
        output.stdout.contains("resumed after 976.5 KiB"),
        "{}",
        output.stdout
    );
    receiver.process.finish().expect(0);
    assert_eq!(dirs.received("a"), whole);
    assert!(!dirs.has(&TestDirs::partial("a")));
}

#[test]
fn mismatched_partial_file_restarts_the_transfer() {
    let dirs = TestDirs::new();
    fs::write(dirs.inbox().join(TestDirs::partial("a")), "something else").unwrap();
    let receiver = dirs.receiver(&["--once"]);
    let path = dirs.source("a", &content(300_000));
    let output = send(&[&path], &["--resume"], &receiver.address).finish();
    output.expect(0);
    assert!(
        !output.stdout.contains("there already"),
        "{}",
        output.stdout
    );
    receiver.process.finish().expect(0);
    assert_eq!(dirs.received("a"), content(300_000));
}

#[test]
fn file_names_cannot_escape_the_directory() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let mut names = vec!["../evil", "/evil", "..", "a/../../evil", "nul\0"];
    if cfg!(windows) {
        names.extend(["C:evil", "..\\evil"]);
    }
    for name in names {
        let stream = receiver.fake_sender();
        let reply = offer(&stream, name, 4);
        let Frame::Rejected { problem, text, .. } = reply else {
            panic!("{name:?} was taken: {reply:?}")
        };
        assert_eq!(problem, Problem::BadName, "{name:?}: {text}");
    }
    assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), 0);
    assert_eq!(fs::read_dir(dirs.root.path()).unwrap().count(), 2);
}

#[test]
fn missing_file_is_reported_before_connecting() {
    let dirs = TestDirs::new();
    let output = send(&[&dirs.root.path().join("missing")], &[], "127.0.0.1:9").finish();
    output.expect_error(3, "missing");
    let output = send(&[dirs.root.path()], &[], "127.0.0.1:9").finish();
    output.expect_error(3, "not a plain file");
}

#[test]
fn duplicate_names_are_reported_before_connecting() {
    let dirs = TestDirs::new();
    let one = dirs.source("a", b"one");
    let two = dirs.inbox().join("a");
    fs::write(&two, "two").unwrap();
    send(&[&one, &two], &[], "127.0.0.1:9")
        .finish()
        .expect_error(3, "of the same name");
}

#[test]
fn unwritable_directory_is_reported_at_startup() {
    let dirs = TestDirs::new();
    let file = dirs.source("file", b"");
    for directory in [dirs.root.path().join("missing"), file] {
        start(&receive_into(&directory))
            .finish()
            .expect_error(4, "cannot write into");
    }
}

#[cfg(unix)]
#[test]
fn full_disk_fails_sender_and_receiver() {
    let dirs = TestDirs::new();
    let mut arguments = receive_into(&dirs.inbox());
    arguments.push("--once".to_owned());
    let receiver = Receiver::start(process::start_with_full_disk(
        EXAMPLE,
        &dirs.inbox(),
        &arguments,
    ));
    let path = dirs.source("big", &content(8_000_000));
    send(&[&path], &[], &receiver.address)
        .finish()
        .expect_error(5, "the disk is full");
    receiver
        .process
        .finish()
        .expect_error(5, "the disk is full");
    assert!(!dirs.has("big"));
}

#[test]
fn unresolvable_host_is_reported() {
    let dirs = TestDirs::new();
    let path = dirs.source("a", b"a");
    send(&[&path], &[], "no.such.host.invalid:9")
        .finish()
        .expect_error(6, "cannot resolve");
    send(&[&path], &[], "127.0.0.1")
        .finish()
        .expect_error(6, "cannot resolve");
}

#[test]
fn closed_port_is_reported() {
    let dirs = TestDirs::new();
    let path = dirs.source("a", b"a");
    // The port was free a moment ago, and the kernel is unlikely to reuse it this soon.
    let free = Listener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    send(&[&path], &[], &free.to_string())
        .finish()
        .expect_error(7, "cannot connect to");
}

#[test]
fn sender_fails_when_the_receiver_is_killed() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let sender = send(&[&dirs.huge_source()], &[], &receiver.address);
    process::wait_for_bytes(&dirs.inbox().join(TestDirs::partial("endless")));
    receiver.process.kill();
    let output = sender.finish();
    output.expect_error(8, "connection lost during endless");
    // The message must name the original error, not the error of a later write.
    assert!(
        !output.stderr.contains("takes no more data"),
        "{}",
        output.stderr
    );
}

/// The example's timeouts are fixed, so only the full tier waits the sender's 60 s. The command's
/// `transfer_fails_after_its_outage_time` tests the same sender with a short timeout.
#[test]
fn black_hole_times_out_sender_and_receiver() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let relay = Relay::start(receiver.address.parse().unwrap(), Impairments::default());
    let address = relay.local_addr().to_string();
    let sender = send(&[&dirs.huge_source()], &[], &address);
    // As in TCP, keep-alive starts only once the receiver's own bytes are acknowledged.
    let partial = dirs.inbox().join(TestDirs::partial("endless"));
    eventually("many windows have arrived", || {
        partial.metadata().is_ok_and(|it| it.len() > 16 << 20)
    });
    relay.cut(true);
    if tier(false, true) {
        sender
            .finish()
            .expect_error(8, "the peer acknowledged nothing for 60s");
    }
    receiver
        .process
        .finish()
        .expect_error(8, "the peer did not answer 5 keep-alive probes");
}

#[test]
fn killed_sender_leaves_a_partial_file() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let sender = send(&[&dirs.huge_source()], &[], &receiver.address);
    process::wait_for_bytes(&dirs.inbox().join(TestDirs::partial("endless")));
    sender.kill();
    receiver
        .process
        .finish()
        .expect_error(8, "connection lost during endless");
    assert!(dirs.has(&TestDirs::partial("endless")) && !dirs.has("endless"));
}

#[test]
fn resumed_transfer_waits_until_receiver_detects_killed_sender() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let path = dirs.huge_source();
    let killed = send(&[&path], &[], &receiver.address);
    let part = dirs.inbox().join(TestDirs::partial("endless"));
    process::wait_for_bytes(&part);
    killed.kill();
    // Truncate the source so that the transfer can finish, leaving a margin for data that is still
    // in the receiver's buffers.
    let size = part.metadata().unwrap().len() + (64 << 20);
    let source = fs::OpenOptions::new().write(true).open(&path).unwrap();
    source.set_len(size).unwrap();

    let small = dirs.source("small", b"small");
    let output = send(&[&small, &path], &["--resume"], &receiver.address).finish();
    output.expect(0);
    assert_eq!(output.stdout.matches("sent small").count(), 1, "{output:?}");
    assert!(output.stdout.contains("resumed after"), "{output:?}");
    let received = dirs.inbox().join("endless").metadata().unwrap();
    assert_eq!(received.len(), size);
}

#[test]
fn sender_times_out_while_another_uploads_the_same_file() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    let other = receiver.fake_sender();
    offer(&other, "a", 4);
    let path = dirs.source("a", b"abcd");
    let output = send(&[&path], &["--resume"], &receiver.address).finish();
    output.expect_error(10, "another sender, still after 15s; try again later");
    let waits = "a is being received from another sender; waiting up to 15s for its end";
    assert_eq!(output.stderr.matches(waits).count(), 1, "{output:?}");
    assert!(dirs.has(&TestDirs::partial("a")) && !dirs.has("a"));
}

#[cfg(unix)]
#[test]
fn ctrl_c_on_sender_keeps_the_partial_file() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let sender = send(&[&dirs.huge_source()], &[], &receiver.address);
    process::wait_for_bytes(&dirs.inbox().join(TestDirs::partial("endless")));
    sender.interrupt();
    sender
        .finish()
        .expect_error(130, "repeat the command with --resume");
    receiver.process.finish().expect_error(8, "endless");
    assert!(dirs.has(&TestDirs::partial("endless")) && !dirs.has("endless"));
}

#[cfg(unix)]
#[test]
fn ctrl_c_stops_idle_and_busy_receivers() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&[]);
    receiver.process.interrupt();
    receiver.process.finish().expect_error(130, "interrupted");

    let receiver = dirs.receiver(&[]);
    let sender = send(&[&dirs.huge_source()], &[], &receiver.address);
    process::wait_for_bytes(&dirs.inbox().join(TestDirs::partial("endless")));
    receiver.process.interrupt();
    receiver.process.finish().expect_error(130, "interrupted");
    let output = sender.finish();
    assert!([8, 10].contains(&output.code), "{output:?}");
    assert!(dirs.has(&TestDirs::partial("endless")) && !dirs.has("endless"));
}

#[test]
fn receiver_discards_a_file_with_wrong_digest() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let stream = receiver.fake_sender();
    offer(&stream, "a", 4);
    data(&stream, b"abcd");
    Frame::End {
        digest: sha256(b"abce"),
    }
    .write(&mut &stream)
    .unwrap();
    let reply = Frame::read(&mut &stream).unwrap();
    assert!(
        matches!(
            reply,
            Frame::Rejected {
                problem: Problem::DigestMismatch,
                ..
            }
        ),
        "{reply:?}"
    );
    drop(stream);
    receiver
        .process
        .finish()
        .expect_error(9, "the digest does not match");
    assert_eq!(fs::read_dir(dirs.inbox()).unwrap().count(), 0);
}

/// Accepts `content` as the file `name`, and returns the frame that follows its data.
fn accept(mut stream: &Stream, name: &str, content: &[u8]) -> Frame {
    let offered = Frame::read(&mut stream).unwrap();
    let expected = (name.as_bytes(), content.len() as u64);
    assert!(
        matches!(&offered, Frame::Entry(it) if (&it.name[..], it.size) == expected),
        "{offered:?}"
    );
    let (length, digest) = (0, sha256(b""));
    Frame::Part { length, digest }.write(&mut stream).unwrap();
    let mut bytes = vec![0; content.len()];
    for frame in [
        Frame::Start { offset: 0 },
        Frame::Data {
            length: bytes.len(),
        },
    ] {
        assert_eq!(Frame::read(&mut stream).unwrap(), frame);
    }
    stream.read_exact(&mut bytes).unwrap();
    assert_eq!(bytes, content);
    Frame::read(&mut stream).unwrap()
}

#[test]
fn sender_reports_a_digest_mismatch() {
    let dirs = TestDirs::new();
    let (sender, mut stream) = fake_receiver(&[&dirs.source("a", b"abcd")], &[]);
    HELLO.write(&mut stream).unwrap();
    let digest = sha256(b"abcd");
    assert_eq!(accept(&stream, "a", b"abcd"), Frame::End { digest });
    let reply = Frame::Rejected {
        index: 0,
        problem: Problem::DigestMismatch,
        text: "the digest does not match".into(),
    };
    reply.write(&mut stream).unwrap();
    assert!(Frame::read(&mut stream).is_err());
    drop(stream);
    sender.finish().expect_error(9, "the digest does not match");
}

#[test]
fn receiver_rejects_protocol_violations() {
    let dirs = TestDirs::new();
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"aqfile\x00\x02......"] {
        let receiver = dirs.receiver(&["--once"]);
        let mut stream = Stream::connect(&receiver.address).unwrap();
        stream.write_all(garbage).unwrap();
        drop(stream);
        receiver
            .process
            .finish()
            .expect_error(11, "protocol violation");
    }
    let broken = [
        &[9, 0, 0, 0, 0][..],
        &[1, 0xff, 0xff, 0xff, 0xff],
        &[4, 0, 0, 0, 1, 0],
    ];
    for frame in broken {
        let receiver = dirs.receiver(&["--once"]);
        let mut stream = receiver.fake_sender();
        stream.write_all(frame).unwrap();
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
        drop(stream);
        receiver
            .process
            .finish()
            .expect_error(11, "protocol violation");
    }
}

#[test]
fn a_sender_cannot_send_more_than_it_offered() {
    let dirs = TestDirs::new();
    let receiver = dirs.receiver(&["--once"]);
    let stream = receiver.fake_sender();
    offer(&stream, "a", 4);
    data(&stream, b"abcde");
    let reply = Frame::read(&mut &stream).unwrap();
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
    drop(stream);
    receiver
        .process
        .finish()
        .expect_error(11, "more than it offered");
    assert_eq!(dirs.received(&TestDirs::partial("a")), b"");
}

#[test]
fn invalid_arguments_exit_with_code_2() {
    for arguments in [
        &["--loss", "1.5"][..],
        &["--size", "much"],
        &["send", "file"],
        &["receive"],
    ] {
        let arguments: Vec<_> = arguments.iter().map(ToString::to_string).collect();
        assert_eq!(start(&arguments).finish().code, 2, "{arguments:?}");
    }
}
