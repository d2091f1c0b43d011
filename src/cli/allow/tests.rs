use std::cell::RefCell;
use std::fs;

use aqueduct_secure::PrivateKey;
use tempfile::TempDir;

use super::*;

fn keys() -> [PeerKey; 3] {
    [(); 3].map(|()| PrivateKey::generate().unwrap().public_key())
}

fn write(directory: &TempDir, name: &str, keys: &[&PeerKey]) -> PathBuf {
    let lines = keys.iter().map(|key| format!("{key}\n"));
    let path = directory.path().join(name);
    fs::write(&path, String::from_iter(lines)).unwrap();
    path
}

fn load(files: &[&PathBuf]) -> AllowList {
    let files = Vec::from_iter(files.iter().copied().cloned());
    AllowList::load(&[(Role::Client, &files)]).unwrap()
}

/// Polls `count` times, and returns the reports.
fn poll(list: &mut AllowList, count: u32) -> Vec<String> {
    let reports = RefCell::new(Vec::new());
    for _ in 0..count {
        list.poll(&|event| {
            reports.borrow_mut().push(match event {
                Event::Changed(count) => count.to_string(),
                Event::Warning(text) => text,
            });
        });
    }
    reports.into_inner()
}

fn settle(list: &mut AllowList) -> Vec<String> {
    poll(list, 3 * RECENT_POLLS)
}

fn trusted(list: &AllowList, keys: &[PeerKey; 3]) -> [bool; 3] {
    keys.each_ref().map(|key| list.trusted().contains(key))
}

#[cfg(unix)]
#[test]
fn write_rename_and_link_swap_are_noticed() {
    use std::os::unix::fs::symlink;
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let at = |name| directory.path().join(name);
    fs::create_dir(at("one")).unwrap();
    fs::create_dir(at("two")).unwrap();
    write(&directory, "one/list", &[&keys[0]]);
    write(&directory, "two/list", &[&keys[0]]);
    symlink("one", at("data")).unwrap();
    let mut list = load(&[&at("data/list")]);
    assert_eq!(settle(&mut list), [""; 0]);

    write(&directory, "one/list", &[&keys[1]]);
    assert_eq!(settle(&mut list), ["1"]);
    assert_eq!(trusted(&list, &keys), [false, true, false]);

    fs::rename(write(&directory, "new", &[&keys[2]]), at("one/list")).unwrap();
    assert_eq!(settle(&mut list), ["1"]);
    assert_eq!(trusted(&list, &keys), [false, false, true]);

    symlink("two", at("link")).unwrap();
    fs::rename(at("link"), at("data")).unwrap();
    assert_eq!(settle(&mut list), ["1"]);
    assert_eq!(trusted(&list, &keys), [true, false, false]);
}

#[test]
fn bad_file_keeps_its_keys_and_warns_once() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let path = write(&directory, "list", &[&keys[0]]);
    let mut list = load(&[&path, &write(&directory, "other", &[&keys[1]])]);
    let cut = format!("{}\n{}", keys[2], &keys[0].to_string()[..40]);
    for (content, why) in [
        (Some(cut.as_str()), "list:2: expected a PUBLIC KEY"),
        (Some("# a\n-----BEGIN PUBLIC KEY-----\nMCow"), "no END line"),
        (Some(""), "the file is empty"),
        (None, "the file is missing"),
    ] {
        match content {
            Some(content) => fs::write(&path, content).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let reports = settle(&mut list);
        assert!(
            reports.len() == 1 && reports[0].contains(why),
            "{reports:?}"
        );
        assert_eq!(trusted(&list, &keys), [true, true, false]);
    }
    write(&directory, "other", &[&keys[2]]);
    assert_eq!(settle(&mut list), ["2"]);
    assert_eq!(trusted(&list, &keys), [true, false, true]);
    write(&directory, "list", &[&keys[0]]);
    assert_eq!(settle(&mut list), ["2"], "the repair is reported");
    fs::write(&path, format!("# {}\n", keys[0])).unwrap();
    assert_eq!(settle(&mut list), ["1"]);
    assert_eq!(trusted(&list, &keys), [false, false, true]);
}

#[test]
fn keys_stay_trusted_while_files_are_rewritten() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let [a, b, c] = &keys;
    let path = write(&directory, "list", &[a, b]);
    let mut list = load(&[&path, &write(&directory, "other", &[c])]);
    for part in [&[][..], &[a], &[a, b]] {
        write(&directory, "list", part);
        assert_eq!(poll(&mut list, SETTLED_POLLS), [""; 0]);
    }
    write(&directory, "list", &[a]);
    assert_eq!(poll(&mut list, 2), [""; 0]);
    write(&directory, "other", &[b, c]);
    assert_eq!(settle(&mut list), ["3"]);
}

#[test]
fn no_key_has_more_rights_than_listed() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let [a, b, c] = &keys;
    let node = PrivateKey::generate().unwrap().public_key();
    let admins = [write(&directory, "admins", &[a])];
    let readers = [write(&directory, "readers", &[&node])];
    let clients = [write(&directory, "clients", &[a, b])];
    let groups = [
        (Role::Admin, &admins[..]),
        (Role::Reader, &readers),
        (Role::Client, &clients),
    ];
    let list = AllowList::load(&groups).unwrap();
    let mut list = list.with_permanent(vec![node.clone()]);
    write(&directory, "admins", &[b]);
    write(&directory, "readers", &[c]);
    let reports = settle(&mut list).join("\n");
    assert_eq!(reports.matches("needs a restart").count(), 3, "{reports}");
    assert_eq!(trusted(&list, &keys), [false, true, false]);
    assert!(list.trusted().contains(&node));
}
