use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::net::Shutdown;
#[cfg(unix)]
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use aqueduct::{Listener, Stream};
use aqueduct_testkit::relay::{Impairments, Relay};

use crate::namespace::{enter, set_firewall};
use crate::outage::pause;
use crate::process::{CLIENT, Output, SERVER, Sandbox, content};

/// Returns a sandbox whose directory `tree` has files of all sizes.
pub(crate) fn place_with_tree() -> Sandbox {
    let sandbox = Sandbox::new();
    for directory in ["tree/a/b", "tree/empty"] {
        fs::create_dir_all(sandbox.path(directory)).unwrap();
    }
    for (name, len) in [
        ("none", 0),
        ("small", 10),
        ("a/large", 2_000_000),
        ("a/b/deep", 5_000),
        ("a/z", 1),
    ] {
        fs::write(sandbox.path("tree").join(name), content(len)).unwrap();
    }
    sandbox
}

pub(crate) fn transfer(sandbox: &Sandbox, send: &str, receive: &str) -> Output {
    let (receiver, address) = sandbox.serve(&format!(
        "receive 127.0.0.1:0 --into inbox --once {SERVER}{receive}"
    ));
    let sent = sandbox.run(&format!("send {send} {address} {CLIENT}"));
    receiver.finish();
    sent
}

#[track_caller]
pub(crate) fn assert_arrived(sandbox: &Sandbox) {
    assert!(read_tree(&sandbox.path("tree")) == read_tree(&sandbox.path("inbox/tree")));
}

#[derive(PartialEq)]
enum Tree {
    File(Vec<u8>),
    Directory(BTreeMap<OsString, Tree>),
}

fn read_tree(path: &Path) -> Tree {
    let Ok(entries) = path.read_dir() else {
        return Tree::File(fs::read(path).unwrap());
    };
    let entries = entries.map(Result::unwrap);
    Tree::Directory(
        entries
            .map(|it| (it.file_name(), read_tree(&it.path())))
            .collect(),
    )
}

/// A server that uses the library does not announce its kind.
#[cfg(unix)]
#[test]
fn sender_warns_if_the_peer_stays_silent() {
    let (sandbox, peer) = (place_with_tree(), Listener::bind("127.0.0.1:0").unwrap());
    let address = peer.local_addr().unwrap();
    let sender = sandbox.start(&format!("send tree {address} --insecure"));
    sender.wait_for("warning: the peer has not responded yet");
    sender.signal("INT");
    sender.finish().expect(130, "interrupted");
}

#[cfg(unix)]
#[test]
fn a_directory_arrives_with_its_structure_and_modes() {
    let sandbox = place_with_tree();
    for (name, mode) in [("small", 0o755), ("a/z", 0o600)] {
        fs::set_permissions(
            sandbox.path("tree").join(name),
            Permissions::from_mode(mode),
        )
        .unwrap();
    }
    let listed = transfer(&sandbox, "tree/a/.. client.pub --verbose", "")
        .expect(0, "sent and verified 6 files");
    assert_arrived(&sandbox);
    assert!(
        listed.contains(
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  tree/none\n"
        )
    );
    let mode = |name: &str| {
        sandbox
            .path("inbox/tree")
            .join(name)
            .metadata()
            .unwrap()
            .permissions()
            .mode()
    };
    assert_eq!(
        [
            mode("small") & 0o100,
            mode("none") & 0o111,
            mode("a/z") & 0o077
        ],
        [0o100, 0, 0]
    );
}

#[test]
fn resume_accepts_identical_files_but_needs_force_to_overwrite() {
    let sandbox = place_with_tree();
    transfer(&sandbox, "tree", "").expect(0, "");
    transfer(&sandbox, "tree", "").expect(10, "exists already");
    fs::remove_dir_all(sandbox.path("inbox/tree/a/b")).unwrap();
    transfer(&sandbox, "tree --resume", "").expect(0, "(1.9 MiB already there)");
    assert_arrived(&sandbox);
    for (name, len) in [("small", 10), ("small", 11), ("a/large", 2_000_000)] {
        let changed = sandbox.path("inbox/tree").join(name);
        fs::write(&changed, vec![1; len]).unwrap();
        transfer(&sandbox, "tree --resume", "").expect(
            10,
            &format!("tree/{name} exists already and differs")
                .replace('/', std::path::MAIN_SEPARATOR_STR),
        );
        assert!(fs::read(&changed).unwrap() == vec![1; len]);
        transfer(&sandbox, "tree --resume", " --force").expect(0, "");
        assert_arrived(&sandbox);
    }
}

#[cfg(unix)]
#[test]
fn symbolic_links_are_neither_sent_nor_followed() {
    let sandbox = place_with_tree();
    symlink("../server", sandbox.path("tree/link")).unwrap();
    transfer(&sandbox, "tree", "").expect(3, "skipping tree/link");
    fs::remove_file(sandbox.path("tree/link")).unwrap();
    assert_arrived(&sandbox);
    for directory in ["empty", "a"] {
        let (outside, inside) = (
            tempfile::tempdir().unwrap(),
            sandbox.path("inbox/tree").join(directory),
        );
        fs::remove_dir_all(&inside).unwrap();
        symlink(outside.path(), &inside).unwrap();
        transfer(&sandbox, "tree", " --force").expect(
            10,
            &format!("tree/{directory} exists and is not a directory"),
        );
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}

/// If the sender waited one round trip per file, this transfer would take minutes.
#[test]
fn small_files_are_pipelined() {
    // Wine is slow to store a file, so Windows gets fewer of them and a longer RTT.
    let (count, delay) = if cfg!(windows) {
        (250, 300)
    } else {
        (1_500, 50)
    };
    let sandbox = place_with_tree();
    for number in 0..count {
        fs::write(sandbox.path(&format!("tree/a/{number}")), content(number)).unwrap();
    }
    let (_receiver, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let relay = Relay::start(
        address,
        Impairments {
            delay: Duration::from_millis(delay),
            ..Impairments::default()
        },
    );
    sandbox
        .run(&format!("send tree {} {CLIENT}", relay.local_addr()))
        .expect(0, &format!("{} files", count + 5));
    assert_arrived(&sandbox);
}

#[test]
fn receiver_with_once_flag_prints_its_error_only_once() {
    let sandbox = Sandbox::new();
    let (receiver, address) =
        sandbox.serve(&format!("receive 127.0.0.1:0 --into . --once {SERVER}"));
    sandbox
        .run(&format!("send client.pub {address} {CLIENT}"))
        .expect(10, "exists already");
    let line = receiver.wait_for("exists already");
    assert!(line.split_once("Z ").unwrap().1.starts_with("error: "));
    receiver.finish().expect_without(10, "exists already");
}

#[test]
fn sender_acknowledges_a_late_fin() {
    let sandbox = Sandbox::new();
    let (_receiver, address) = sandbox.serve("receive 127.0.0.1:0 --into inbox --insecure");
    let proxy = Listener::bind("127.0.0.1:0").unwrap();
    let at = proxy.local_addr().unwrap();
    let sender = sandbox.start(&format!("send client.pub {at} --insecure"));
    let (near, far) = (proxy.accept().unwrap().0, Stream::connect(address).unwrap());
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &far, &mut &near).unwrap());
        io::copy(&mut &near, &mut &far).unwrap();
        far.shutdown(Shutdown::Write).unwrap();
    });
    pause(Duration::from_millis(300));
    near.close(Duration::from_secs(5)).unwrap();
    sender.finish().expect(0, "1 file");
}

/// Only Linux has network namespaces.
#[cfg(target_os = "linux")]
#[test]
fn receiver_exits_without_the_last_ack() {
    if !enter() {
        return;
    }
    let sandbox = Sandbox::new();
    let (receiver, address) = sandbox.serve("receive 127.0.0.1:0 --into inbox --once --insecure");
    let mut stream = Stream::connect(address).unwrap();
    set_firewall(&format!("udp sport {} drop", address.port()));
    stream.write_all(b"aqfile\x00\x01").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let start = Instant::now();
    receiver.finish().expect_without(0, "did not acknowledge");
    assert!(start.elapsed() < Duration::from_secs(4));
    stream.abort(256);
}

#[test]
fn a_growing_log_arrives_as_one_of_its_versions() {
    let sandbox = Sandbox::new();
    fs::create_dir(sandbox.path("var")).unwrap();
    let mut log = fs::File::create(sandbox.path("var/log")).unwrap();
    // It exceeds the first send buffer, so reading it takes several round trips.
    log.write_all(&content(3_000_000)).unwrap();
    let (_receiver, to) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let delay = Duration::from_millis(30);
    let relay = Relay::start(
        to,
        Impairments {
            delay,
            ..Impairments::default()
        },
    );
    let mut sender = sandbox.start(&format!(
        "send var/log --growing var/log {} {CLIENT}",
        relay.local_addr()
    ));
    while sender.child.try_wait().unwrap().is_none() {
        log.write_all(b"a line\n").unwrap();
        thread::park_timeout(delay / 10);
    }
    sender.finish().expect(0, "log grew meanwhile");
    let [log, copy] = ["var/log", "inbox/log"].map(|it| fs::read(sandbox.path(it)).unwrap());
    assert!(copy.len() >= 3_000_000 && log.starts_with(&copy));
}

#[test]
fn only_files_named_as_growing_arrive_as_a_prefix() {
    let sandbox = place_with_tree();
    let files = ["a/b/deep", "a/z", "small"].map(|name| {
        let path = sandbox.path("tree").join(name);
        fs::File::options().append(true).open(path).unwrap()
    });
    let (_receiver, to) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let delay = Duration::from_millis(100);
    let relay = Relay::start(
        to,
        Impairments {
            delay,
            ..Impairments::default()
        },
    );
    // With `--resume` and an existing directory, each attempt spans a round trip.
    fs::create_dir(sandbox.path("inbox/tree")).unwrap();
    let flags = "--resume --exclude large --growing /tree/a/ --growing small/";
    let mut sender = sandbox.start(&format!(
        "send tree {flags} {} {CLIENT}",
        relay.local_addr()
    ));
    while sender.child.try_wait().unwrap().is_none() {
        files
            .iter()
            .for_each(|mut it| it.write_all(b"a line\n").unwrap());
        thread::park_timeout(delay / 20);
    }
    sender.finish().expect(3, "--growing");
    assert!(!sandbox.path("inbox/tree/small").exists());
    for name in ["a/b/deep", "a/z"] {
        let [log, copy] =
            ["tree", "inbox/tree"].map(|it| fs::read(sandbox.path(it).join(name)).unwrap());
        assert!(!copy.is_empty() && log.starts_with(&copy));
    }
    sandbox
        .run(&format!("send tree --resume --exclude a {to} {CLIENT}"))
        .expect(0, "2 files");
}

#[test]
fn refused_name_is_reported_with_its_directory() {
    let (sandbox, name) = (
        place_with_tree(),
        "tree/a/x.0123456789abcdef.file_transfer-v1.part",
    );
    fs::write(sandbox.path(name), "reserved").unwrap();
    transfer(&sandbox, "tree", "").expect(10, &format!("{name}\" is refused"));
}
