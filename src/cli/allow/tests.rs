use std::cell::RefCell;
use std::fs;

use aqueduct_secure::PrivateKey;
use tempfile::TempDir;

use super::*;

mod mistakes;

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
fn file_that_stays_unusable_loses_its_keys() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let path = write(&directory, "list", &[&keys[0]]);
    let mut list = load(&[&path, &write(&directory, "other", &[&keys[1]])]);
    for (content, why) in [
        (Some(&b""[..]), "the file is empty"),
        (None, "the file is missing"),
    ] {
        let spoil = || match content {
            Some(content) => fs::write(&path, content).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        };
        spoil();
        assert_eq!(poll(&mut list, ABSENT_POLLS - 1), [""; 0]);
        write(&directory, "list", &[&keys[0]]);
        assert_eq!(settle(&mut list), [""; 0], "a slow save drops no key");
        spoil();
        let reports = settle(&mut list);
        assert!(
            reports.len() == 2 && reports[0].contains(why),
            "{reports:?}"
        );
        assert_eq!(trusted(&list, &keys), [false, true, false]);
        write(&directory, "list", &[&keys[0]]);
        assert_eq!(settle(&mut list), ["2"]);
    }
}

#[test]
fn unreadable_file_loses_its_keys() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let path = write(&directory, "list", &[&keys[0]]);
    let mut list = load(&[&path]);
    // Even root cannot read a file that is too large.
    fs::File::create(&path).unwrap().set_len(17 << 20).unwrap();
    assert_eq!(poll(&mut list, 1), [""; 0]);
    // Each attempt reads 16 MiB, so skip to the last one.
    let file = &mut list.files[0];
    file.unchanged_polls = ABSENT_POLLS - 2;
    file.keys.insert(keys[0].clone(), ABSENT_POLLS - 1);
    let reports = poll(&mut list, 1);
    assert!(
        reports[0].contains("exceeds 16 MiB; its keys are revoked"),
        "{reports:?}"
    );
    assert!(list.files[0].keys.is_empty());
}

#[test]
fn each_version_applies_beside_a_bad_line_and_names_it() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let path = write(&directory, "list", &[&keys[0]]);
    let mut list = load(&[&path]);
    for (rest, expected) in [
        (format!("{}\n{}", keys[1], keys[2]), [false, true, true]),
        (keys[2].to_string(), [false, false, true]),
        (String::new(), [false; 3]),
    ] {
        fs::write(&path, format!("ssh-rsa AAAA\n{rest}")).unwrap();
        let reports = settle(&mut list);
        assert!(
            reports.len() == 2 && reports[0].contains("list:1:"),
            "{reports:?}"
        );
        assert_eq!(trusted(&list, &keys), expected);
    }
}

#[test]
fn file_that_never_settles_still_revokes() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let mut list = load(&[&write(&directory, "list", &[&keys[0], &keys[1]])]);
    for round in 0..=(ABSENT_POLLS + SETTLED_POLLS) as usize {
        write(&directory, "list", &vec![&keys[1]; round % 2]);
        poll(&mut list, 1);
    }
    assert_eq!(trusted(&list, &keys), [false, true, false]);
}

#[test]
fn each_given_role_needs_a_usable_key_at_the_start() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let files = [
        write(&directory, "none", &[]),
        write(&directory, "one", &[&keys[0]]),
    ];
    assert!(AllowList::load(&[(Role::Admin, &[]), (Role::Client, &files)]).is_ok());
    assert!(AllowList::load(&[(Role::Admin, &files[..1]), (Role::Client, &files)]).is_err());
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
