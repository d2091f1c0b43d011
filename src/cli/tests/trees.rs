//! `send` and `receive` on directories that change, fail in part, or hold links, and on pipes.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::process::Command;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::eventually;

use crate::files::{assert_arrived, place_with_tree, transfer};
use crate::process::{Output, PROGRAM, Sandbox, TIMEOUT, content};

const RECEIVE: &str = "receive 127.0.0.1:0 --insecure";

fn chmod(sandbox: &Sandbox, name: &str, mode: u32) {
    fs::set_permissions(sandbox.path(name), Permissions::from_mode(mode)).unwrap();
}

fn stat(sandbox: &Sandbox, name: &str) -> fs::Metadata {
    sandbox.path(name).symlink_metadata().unwrap()
}

/// Sends through a proxy that runs `forward` on the sender's and the receiver's stream before it
/// copies the rest. Returns the sender's output and the number of bytes in that rest.
fn proxied(sandbox: &Sandbox, send: &str, forward: impl FnOnce(&Stream, &Stream)) -> (Output, u64) {
    let (_receiver, address) = sandbox.serve(&format!("{RECEIVE} --into inbox"));
    let proxy = Listener::bind("127.0.0.1:0").unwrap();
    let at = proxy.local_addr().unwrap();
    let sender = sandbox.start(&format!("send {send} {at} --insecure"));
    let (near, far) = (proxy.accept().unwrap().0, Stream::connect(address).unwrap());
    near.set_read_timeout(Some(TIMEOUT)).unwrap();
    let bytes = thread::scope(|scope| {
        scope
            .spawn(|| io::copy(&mut &far, &mut &near).and_then(|_| near.shutdown(Shutdown::Write)));
        forward(&near, &far);
        let bytes = io::copy(&mut &near, &mut &far).unwrap();
        far.shutdown(Shutdown::Write).unwrap();
        bytes
    });
    (sender.finish(), bytes)
}

#[test]
fn files_changed_in_flight_arrive_whole() {
    const SIZE: u64 = 48 << 20;
    let sandbox = place_with_tree();
    let large = File::create(sandbox.path("tree/large")).unwrap();
    large.set_len(SIZE).unwrap();
    large.set_modified(UNIX_EPOCH).unwrap();
    let (sent, _) = proxied(&sandbox, "tree", |near, mut far| {
        io::copy(&mut near.take(100_000), &mut far).unwrap();
        large.write_all_at(b"new", 0).unwrap();
        large.write_all_at(b"new", SIZE - 3).unwrap();
        large.set_modified(UNIX_EPOCH).unwrap();
        fs::write(sandbox.path("tree/small"), content(99)).unwrap();
    });
    sent.expect(0, "6 files");
    assert_arrived(&sandbox);
}

#[test]
fn file_that_grows_over_its_unread_end_arrives_whole() {
    const SIZE: u64 = 48 << 20;
    let sandbox = place_with_tree();
    let archive = File::create(sandbox.path("tree/archive")).unwrap();
    archive.write_all_at(b"index", SIZE).unwrap();
    let (sent, _) = proxied(&sandbox, "tree", |near, mut far| {
        io::copy(&mut near.take(100_000), &mut far).unwrap();
        archive.write_all_at(b"member, index", SIZE).unwrap();
    });
    sent.expect_without(0, "warning");
    assert_arrived(&sandbox);
}

#[cfg(target_os = "linux")]
#[test]
fn file_that_never_settles_is_reported() {
    let sandbox = Sandbox::new();
    transfer(&sandbox, "/proc/uptime client.pub", "").expect(3, "uptime: it changed while");
    assert_eq!(fs::read_dir(sandbox.path("inbox")).unwrap().count(), 1);
}

#[test]
fn copies_are_never_more_readable_than_sources() {
    let sandbox = place_with_tree();
    let check = |modes: &[(&str, u32)], send| {
        modes.iter().for_each(|it| chmod(&sandbox, it.0, it.1));
        transfer(&sandbox, send, "").expect(0, "");
        for (name, mode) in modes {
            assert_eq!(
                stat(&sandbox, &format!("inbox/{name}")).mode() & !mode & 0o077,
                0,
                "{name}"
            );
        }
    };
    check(&[("tree/a/b", 0o700), ("tree/small", 0o640)], "tree");
    let partial = sandbox.path("inbox/tree/a/large.part");
    fs::rename(sandbox.path("inbox/tree/a/large"), &partial).unwrap();
    File::options()
        .write(true)
        .open(partial)
        .unwrap()
        .set_len(500_000)
        .unwrap();
    check(
        &[
            ("tree/a", 0o750),
            ("tree/a/z", 0o600),
            ("tree/a/large", 0o600),
        ],
        "tree --resume",
    );
    assert_arrived(&sandbox);
    fs::create_dir(sandbox.path("void")).unwrap();
    check(&[("void", 0o700)], "void");
}

#[test]
fn failed_entries_do_not_stop_the_rest() {
    let sandbox = place_with_tree();
    fs::create_dir_all(sandbox.path("inbox/tree/a")).unwrap();
    for name in ["a/large", "a/b", "none"] {
        fs::write(sandbox.path("inbox/tree").join(name), "other").unwrap();
    }
    let (receiver, address) = sandbox.serve(&format!("{RECEIVE} --into inbox --once"));
    let sender = sandbox.start(&format!("send missing tree {address} --insecure"));
    for text in [
        "missing",
        "tree/none",
        "tree/a/large",
        "tree/a/b",
        "2 files",
    ] {
        sender.wait_for(text);
    }
    sender.finish().expect(10, "5 entries were not transferred");
    receiver
        .finish()
        .expect(10, "4 entries were not transferred");
    assert_eq!(
        fs::read(sandbox.path("inbox/tree/a/z")).unwrap(),
        content(1)
    );
    assert_eq!(
        fs::read(sandbox.path("inbox/tree/a/large")).unwrap(),
        b"other"
    );
    assert!(stat(&sandbox, "inbox/tree/empty").is_dir());
}

#[test]
fn sender_does_not_follow_its_own_copy() {
    let sandbox = place_with_tree();
    let (sent, _) = proxied(&sandbox, "tree", |_, _| {
        // File times lag behind the clock by up to one tick.
        crate::outage::pause(Duration::from_millis(20));
        fs::create_dir(sandbox.path("tree/empty/tree")).unwrap();
    });
    sent.expect(3, "skipping tree/empty/tree, which seems");
}

#[test]
fn directory_replaced_by_a_link_is_not_followed() {
    let sandbox = Sandbox::new();
    for name in ["tree/y", "private", "inbox"] {
        fs::create_dir_all(sandbox.path(name)).unwrap();
    }
    fs::write(sandbox.path("tree/y/file"), "public").unwrap();
    fs::write(sandbox.path("private/file"), "secret").unwrap();
    let large = File::create(sandbox.path("tree/large")).unwrap();
    large.set_len(48 << 20).unwrap();
    large.set_modified(UNIX_EPOCH).unwrap();
    let (sent, _) = proxied(&sandbox, "tree", |near, mut far| {
        io::copy(&mut near.take(100_000), &mut far).unwrap();
        fs::remove_dir_all(sandbox.path("tree/y")).unwrap();
        symlink("../private", sandbox.path("tree/y")).unwrap();
    });
    sent.expect(3, "it changed");
    assert!(!sandbox.path("inbox/tree/y/file").exists());
}

#[test]
fn truncated_partial_file_is_not_verified() {
    let sandbox = place_with_tree();
    let (sent, _) = proxied(&sandbox, "tree/a/large", |near, mut far| {
        io::copy(&mut near.take(600_000), &mut far).unwrap();
        let written = || {
            let entries = fs::read_dir(sandbox.path("inbox")).unwrap().flatten();
            entries
                .map(|it| it.path())
                .find(|it| it.metadata().is_ok_and(|it| it.len() > 0))
        };
        aqueduct_testkit::wait::eventually("a partial file", || written().is_some());
        File::create(written().unwrap()).unwrap();
    });
    sent.expect(4, "another process changed");
    assert!(!sandbox.path("inbox/large").exists());
}

#[test]
fn new_mode_spares_other_links_of_the_copy() {
    let sandbox = place_with_tree();
    let link = |from, to| fs::hard_link(sandbox.path(from), sandbox.path(to)).unwrap();
    let mode = |name| stat(&sandbox, name).mode() & 0o7777;
    link("tree/small", "tree/twin");
    chmod(&sandbox, "tree/small", 0o644);
    chmod(&sandbox, "tree/empty", 0o1777);
    transfer(&sandbox, "tree --archive", "").expect(0, "");
    assert_eq!(mode("inbox/tree/empty"), 0o1777);

    link("inbox/tree/small", "snapshot");
    chmod(&sandbox, "tree/small", 0o640);
    transfer(&sandbox, "tree --archive --resume", "").expect(0, "");
    let names = ["inbox/tree/small", "inbox/tree/twin", "snapshot"];
    assert_eq!(names.map(mode), [0o640, 0o640, 0o644]);
    assert_eq!(
        stat(&sandbox, names[0]).ino(),
        stat(&sandbox, names[1]).ino()
    );

    fs::remove_file(sandbox.path("tree/twin")).unwrap();
    fs::copy(sandbox.path("tree/small"), sandbox.path("tree/twin")).unwrap();
    chmod(&sandbox, "tree/small", 0o600);
    transfer(&sandbox, "tree --archive --resume", " --force").expect(0, "");
    assert_eq!(names.map(mode), [0o600, 0o640, 0o644]);
    assert_arrived(&sandbox);
}

#[test]
fn duplicate_name_costs_only_that_entry() {
    let sandbox = place_with_tree();
    fs::write(sandbox.path("small"), "other").unwrap();
    transfer(&sandbox, "small tree/small tree/a/z", "").expect(3, "of the same name");
    let read = |name| fs::read(sandbox.path(name)).unwrap();
    assert_eq!(
        (read("inbox/small"), read("inbox/z")),
        (b"other".into(), content(1))
    );
}

#[test]
fn excluded_entries_are_left_out() {
    let sandbox = place_with_tree();
    let patterns =
        "--exclude b/ --exclude z/ --exclude /small --exclude n* --exclude /tree/*/l?rge";
    let listed = transfer(&sandbox, &format!("tree -v {patterns}"), "").expect(0, "");
    let names = Vec::from_iter(listed.lines().map(|it| &it[66..]));
    assert_eq!(names, ["tree/small", "tree/a/z"]);
    sandbox
        .run("send tree 127.0.0.1:1 --insecure --exclude [")
        .expect(2, "invalid range");
}

#[test]
fn a_pattern_that_spells_out_a_source_matches_its_local_path() {
    let sandbox = Sandbox::new();
    for name in [
        "srv/site/a",
        "srv/site/tmp/b",
        "app/app/a",
        "app/app/app",
        "[x]/y/a",
        "[x]/y/b",
    ] {
        fs::create_dir_all(sandbox.path(name).parent().unwrap()).unwrap();
        fs::write(sandbox.path(name), name).unwrap();
    }
    let root = sandbox.path("").canonicalize().unwrap();
    for (sources, pattern, expected) in [
        ("srv/site", "srv/site/tmp", "site/a"),
        ("./srv/site/", "srv//site/t*/", "site/a"),
        ("ROOT/srv/site", "ROOT/srv/site/tmp", "site/a"),
        ("srv/site", "ROOT/srv/site/**/b", "site/a"),
        ("srv/site", "srv/site/*/", "site/a"),
        ("srv/site/a app/app/a", "srv/site/a", "a"),
        ("srv/site/a srv/site/tmp/b", "srv/site/*", "b"),
        ("[x]/y", "[x]/y/a", "y/b"),
        ("app/app", "app/app", "app/a"),
        ("ROOT/srv/site", "srv", "site/a site/tmp/b"),
        ("srv/site", "srv/*", "site/a site/tmp/b"),
        ("srv/site", "srv/site/b", "site/a site/tmp/b"),
    ] {
        let line =
            format!("{sources} -v --exclude {pattern}").replace("ROOT", root.to_str().unwrap());
        let listed = transfer(&sandbox, &line, " --force").expect(0, "");
        let names = Vec::from_iter(listed.lines().map(|it| &it[66..]));
        assert_eq!(names.join(" "), expected, "{line}");
    }
}

#[test]
fn a_pattern_protects_what_it_does_in_rsync_or_is_refused() {
    let sandbox = Sandbox::new();
    let all = ["shop/^", "shop/a", r"shop/b\c", "shop/lib/a"];
    fs::create_dir_all(sandbox.path("shop/lib")).unwrap();
    for name in all {
        fs::write(sandbox.path(name), name).unwrap();
    }
    symlink("shop", sandbox.path("link")).unwrap();
    let (_receiver, address) = sandbox.serve(&format!("{RECEIVE} --into inbox --force"));
    let send = |directory: &str, sources: &str, pattern: &str| {
        let script = format!(r#"cd {directory} && exec "$0" "$@" --exclude "{pattern}""#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, PROGRAM]);
        let line = format!("send {sources} {address} --insecure");
        sandbox.start_as(shell, &line).finish()
    };
    for (directory, sources, pattern, left_out) in [
        (".", "shop/", "/a", "shop/a"),
        (".", "shop/.", "/lib/", "shop/lib/a"),
        (".", "shop/", "/shop/a", "shop/a"),
        (".", "shop", "/a", ""),
        (".", "shop", "[^a]", "shop/^"),
        (".", "shop", "[A-z-0]", "shop/^ shop/a shop/lib/a"),
        (".", "shop", "[][^]", "shop/^"),
        (".", "shop", r"b\c", r"shop/b\c"),
        ("link", ".", "$PWD/a", "shop/a"),
        ("link", ".", "$PWD/[^a]", "shop/^"),
        (".", "shop", "$PWD/link/lib", "shop/lib/a"),
        (".", "shop", "$PWD/link", ""),
    ] {
        send(directory, sources, pattern).expect(0, "");
        let missing = all
            .iter()
            .filter(|it| fs::remove_file(sandbox.path("inbox").join(it)).is_err());
        assert_eq!(
            Vec::from_iter(missing.copied()).join(" "),
            left_out,
            "{sources} {pattern}"
        );
    }
    for source in ["a", "lib"] {
        send("link", source, &format!("$PWD/{source}")).expect(0, "is not sent");
    }
    for pattern in ["[[:digit:]]", "[^a[:upper:]]", r"\[a\]", r"a\*", "[z-a]"] {
        send(".", "shop", pattern).expect(2, "; write ");
    }
    for pattern in ["+ a", "!"] {
        send(".", "shop", pattern).expect(2, "filter rules");
    }
}

#[test]
fn no_source_is_excluded_in_silence() {
    let sandbox = Sandbox::new();
    fs::create_dir_all(sandbox.path("shop/shop")).unwrap();
    for name in ["shop/.env", "shop/a", "shop/shop/.env", "odd\x1b"] {
        fs::write(sandbox.path(name), name).unwrap();
    }
    let (_receiver, address) = sandbox.serve(&format!("{RECEIVE} --into inbox --force"));
    for (directory, sources, pattern, expected, warned) in [
        ("shop", ".", "shop", "shop/.env shop/a", None),
        ("shop", "./", "/s*/", "shop/.env shop/a", None),
        ("shop", ".", "shop/*", "shop/.env shop/a", None),
        ("shop", ".", "shop/**", "shop/.env shop/a", None),
        ("shop/shop", "..", "shop", "shop/.env shop/a", None),
        ("shop", ".", "/.env", "shop/a shop/shop/.env", None),
        ("shop/shop", "..", "/.env", "shop/a shop/shop/.env", None),
        ("shop", ".", "/shop/a", "shop/.env shop/shop/.env", None),
        ("shop", "a shop", "shop", "a", Some("shop")),
        (".", "odd\x1b", "o*", "", Some(r"odd\u{1b}")),
    ] {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"cd "$0" && exec "$@""#, directory, PROGRAM]);
        let line = format!("send {sources} -v --exclude {pattern} {address} --insecure");
        let sent = sandbox.start_as(shell, &line).finish();
        let warning = sent.stderr.split_once(" is not sent");
        let named = warning.and_then(|it| it.0.strip_prefix("warning: "));
        assert_eq!(named, warned, "{line:?}");
        let listed = sent.expect(0, "");
        let names = Vec::from_iter(listed.lines().map(|it| &it[66..]));
        assert_eq!(names.join(" "), expected, "{line:?}");
    }
}

#[test]
fn unchanged_files_cost_no_data_or_round_trips() {
    let sandbox = place_with_tree();
    for number in 0..20 {
        fs::write(sandbox.path(&format!("tree/a/{number}")), content(50_000)).unwrap();
    }
    transfer(&sandbox, "tree", "").expect(0, "");
    let (sent, bytes) = proxied(&sandbox, "tree --resume", |_, _| {});
    sent.expect(0, "25 files");
    assert!(bytes < 3_000, "{bytes}");
    // The last file is offered although the receiver has answered only the greeting and the batch.
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();
    let _sender = sandbox.start(&format!("send tree {at} --resume --insecure"));
    let (mut stream, mut seen) = (listener.accept().unwrap().0, Vec::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(&[9, 0, 0, 0, 1, 2, 16, 0, 0, 0, 1, 0])
        .unwrap();
    while !seen.ends_with(b"deep") {
        assert_eq!((&stream).take(1).read_to_end(&mut seen).unwrap(), 1);
    }
}

#[test]
fn unchanged_small_files_cost_under_one_percent() {
    let sandbox = Sandbox::new();
    for number in 0..1_200 {
        let directory = sandbox.path(&format!("tree/{}/{}", number % 20, number % 60));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(number.to_string()), content(100)).unwrap();
    }
    chmod(&sandbox, "tree/0/0/0", 0o600);
    transfer(&sandbox, "tree -a --resume", "").expect(0, "");
    for send in ["tree --resume", "tree -a --resume"] {
        let (sent, bytes) = proxied(&sandbox, send, |_, _| {});
        sent.expect(0, "1200 files");
        assert!(bytes < 1_200, "{bytes}");
    }
    // Neither the size nor the time shows this change. The later batches are still the same.
    let changed = File::options()
        .write(true)
        .open(sandbox.path("inbox/tree/0/0/60"));
    let (changed, time) = (changed.unwrap(), stat(&sandbox, "tree/0/0/60").modified());
    changed.write_all_at(b"?", 50).unwrap();
    changed.set_modified(time.unwrap()).unwrap();
    let (sent, bytes) = proxied(&sandbox, "tree -a --resume", |_, _| {});
    sent.expect(10, "tree/0/0/60 exists already and differs");
    assert!(bytes < 512 * 120, "{bytes}");
    transfer(&sandbox, "tree --resume", " --force").expect(0, "1200 files");
    assert_arrived(&sandbox);
}

#[test]
fn batches_hide_no_difference_of_the_copy() {
    let sandbox = place_with_tree();
    transfer(&sandbox, "tree -a", "").expect(0, "");
    let [source, copy] = ["tree/a", "inbox/tree/a"].map(|it| sandbox.path(it));
    // A large file is in no digest, and its directory looks unchanged.
    fs::remove_file(copy.join("large")).unwrap();
    let time = source.metadata().unwrap().modified().unwrap();
    File::open(&copy).unwrap().set_modified(time).unwrap();
    transfer(&sandbox, "tree -a --resume", "").expect(0, "5 files");
    assert_eq!(copy.metadata().unwrap().modified().unwrap(), time);
    assert_arrived(&sandbox);

    fs::rename(copy.join("z"), copy.join("y")).unwrap();
    transfer(&sandbox, "tree --resume", "").expect(0, "5 files");
    fs::remove_file(copy.join("y")).unwrap();
    assert_arrived(&sandbox);

    fs::rename(copy.join("b"), sandbox.path("outside")).unwrap();
    symlink(sandbox.path("outside"), copy.join("b")).unwrap();
    transfer(&sandbox, "tree --resume", "").expect(10, "is not a directory");
}

#[test]
fn archive_keeps_modes_times_links_and_holes() {
    let sandbox = place_with_tree();
    symlink("/no/such/file", sandbox.path("tree/link")).unwrap();
    fs::hard_link(sandbox.path("tree/small"), sandbox.path("tree/a/twin")).unwrap();
    let sparse = File::create(sandbox.path("tree/sparse")).unwrap();
    sparse.set_len(4 << 20).unwrap();
    sparse.write_all_at(b"middle", 1_000_000).unwrap();
    sparse
        .set_modified(UNIX_EPOCH - Duration::from_millis(1_500))
        .unwrap();
    for (name, mode) in [("tree/none", 0o4477), ("tree/empty", 0o577)] {
        chmod(&sandbox, name, mode);
    }
    for (send, receive) in [
        ("tree -a", ""),
        ("tree -a --resume", ""),
        ("tree -a", " --force"),
    ] {
        transfer(&sandbox, send, receive).expect(0, "7 files");
        for name in ["", "a", "a/large", "empty", "link", "none", "sparse"] {
            let [source, copy] =
                ["", "inbox/"].map(|it| stat(&sandbox, &format!("{it}tree/{name}")));
            assert_eq!(copy.mode(), source.mode() & !0o7000, "{name}");
            assert_eq!(
                copy.modified().unwrap(),
                source.modified().unwrap(),
                "{name}"
            );
        }
        let copy = |name| stat(&sandbox, &format!("inbox/tree/{name}"));
        assert_eq!(copy("small").ino(), copy("a/twin").ino());
        assert!(copy("sparse").blocks() < 100);
    }
    chmod(&sandbox, "inbox/tree/none", 0o400);
    transfer(&sandbox, "tree -a --resume", "").expect(10, "none exists already with a stricter");
    let [link, copy] = ["tree/link", "inbox/tree/link"].map(|it| sandbox.path(it));
    assert_eq!(fs::read_link(&copy).unwrap(), fs::read_link(&link).unwrap());
    fs::remove_file(link).and(fs::remove_file(copy)).unwrap();
    assert_arrived(&sandbox);
}

#[test]
fn standard_input_reaches_a_file_or_standard_output() {
    let (sandbox, text) = (Sandbox::new(), "row\n".repeat(100_000));
    for (destination, output) in [("--into inbox --once", ""), ("--stdout", &*text)] {
        let (receiver, address) = sandbox.serve(&format!("{RECEIVE} {destination}"));
        let received = thread::spawn(|| receiver.finish());
        let mut sender = sandbox.start(&format!("send - {address} --name dump --insecure"));
        sender
            .child
            .stdin
            .as_mut()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        sender.finish().expect(0, "1 file");
        assert!(received.join().unwrap().expect(0, "1 file") == output);
    }
    assert!(fs::read_to_string(sandbox.path("inbox/dump")).unwrap() == text);
    assert_eq!(stat(&sandbox, "inbox/dump").mode() & 0o077, 0);
}

#[test]
fn truncated_stream_fails_both_sides() {
    let sandbox = Sandbox::new();
    let (mut receiver, address) = sandbox.serve(&format!("{RECEIVE} --stdout"));
    let mut sender = sandbox.start(&format!("send - {address} --insecure"));
    sender
        .child
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"half")
        .unwrap();
    receiver
        .child
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; 4])
        .unwrap();
    sender.signal("INT");
    sender.finish().expect(130, "interrupted");
    receiver.finish().expect(8, "connection lost during stdin");
}

#[cfg(target_os = "linux")]
#[test]
fn digest_list_passes_sha256sum_for_any_name() {
    let sandbox = Sandbox::new();
    let names: [&[u8]; 7] = [
        b"-", b"a\nb", b"a\\n", b"cr\r", b"caf\xe9", b"\x1b\t", b" *",
    ];
    let paths = names.map(|it| sandbox.path("").join(OsStr::from_bytes(it)));
    paths
        .iter()
        .zip(names)
        .for_each(|(path, name)| fs::write(path, name).unwrap());
    let (_receiver, address) = sandbox.serve(&format!("{RECEIVE} --into inbox"));
    let list = File::create(sandbox.path("list")).unwrap();
    let mut send = Command::new(PROGRAM);
    send.args(["send", "-v", "--insecure"])
        .args(paths)
        .arg(address.to_string());
    assert!(send.stdout(list).output().unwrap().status.success());
    let mut check = Command::new("sha256sum");
    check
        .args(["--strict", "-c", "../list"])
        .current_dir(sandbox.path("inbox"));
    let checked = check.output().unwrap();
    let passed = String::from_utf8_lossy(&checked.stdout)
        .matches(": OK")
        .count();
    assert!(
        checked.status.success() && passed == names.len(),
        "{checked:?}"
    );
}

#[test]
fn directory_that_is_swapped_for_a_link_receives_nothing() {
    let sandbox = Sandbox::new();
    for directory in ["tree/d", "outside"] {
        fs::create_dir_all(sandbox.path(directory)).unwrap();
    }
    for number in 0..50 {
        fs::write(sandbox.path(&format!("tree/d/{number}")), content(20_000)).unwrap();
    }
    let count = |name| fs::read_dir(sandbox.path(name)).map_or(0, Iterator::count);
    let (sent, _) = proxied(&sandbox, "tree", |near, mut far| {
        io::copy(&mut near.take(10_000), &mut far).unwrap();
        eventually("a file has begun", || count("inbox/tree/d") == 1);
        fs::rename(sandbox.path("inbox/tree/d"), sandbox.path("moved")).unwrap();
        symlink("../../outside", sandbox.path("inbox/tree/d")).unwrap();
    });
    assert_eq!((count("outside"), count("moved")), (0, 1));
    sent.expect(4, "50 entries were not transferred");
}

#[test]
fn missing_directory_is_reported_once() {
    let sandbox = Sandbox::new();
    fs::create_dir_all(sandbox.path("tree/d")).unwrap();
    for number in 0..50 {
        fs::write(sandbox.path(&format!("tree/d/{number}")), content(20_000)).unwrap();
    }
    let assert_once = |sent: Output, directory: &str| {
        let lines = Vec::from_iter(sent.stderr.lines().filter(|it| it.contains("cannot")));
        let expected = format!("cannot write into {directory}: ");
        assert!(
            matches!(lines[..], [it] if it.contains(&expected)),
            "{lines:?}"
        );
        sent.expect(4, "entries were not transferred");
    };
    let rename = |from, to| fs::rename(sandbox.path(from), sandbox.path(to)).unwrap();

    let (sent, _) = proxied(&sandbox, "tree", |_, _| rename("inbox", "before"));
    assert_once(sent, "inbox");
    for (directory, to) in [("inbox", "during"), ("inbox/tree", "below")] {
        let (sent, _) = proxied(&sandbox, "tree", |near, mut far| {
            io::copy(&mut near.take(10_000), &mut far).unwrap();
            let begun = || fs::read_dir(sandbox.path("inbox/tree/d")).map_or(0, Iterator::count);
            eventually("a file has begun", || begun() == 1);
            rename(directory, to);
        });
        assert_once(sent, directory);
    }
}
