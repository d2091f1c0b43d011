//! A mistake in a key file grants no more than the correct file would.

use aqueduct_secure::parse_public_keys;
use aqueduct_testkit::tier;

use super::*;

/// The example key of RFC 8410 s10.1, in two forms.
const ED25519: &str = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=";
const OPENSSH: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBm/RAlphM3+hUG6wWfcO5bIUIaqMLa2ywxcOK1wMWbh";
const P256: &str = "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEWDY4dCNUAlNWdty30CXnFtekzIx0
vawWstpS2yyz17OeuOfwSZA3v22sVwNEOwFHuGTcsJjeUAqFmyjPqyufpg==";
const OTHER_OPENSSH: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIE7FfvYRqj/WxIFXLkuTMBzmkCXWQJwt8MkBzsVofqcP a@b";

fn pem(body: impl std::fmt::Display) -> String {
    format!("-----BEGIN PUBLIC KEY-----\n{body}\n-----END PUBLIC KEY-----")
}

/// Returns an entry of each format, with its key.
fn entries() -> [(PeerKey, String); 4] {
    [ED25519.into(), OPENSSH.into(), pem(ED25519), pem(P256)]
        .map(|it| (parse_public_keys(&it, "entry").unwrap().remove(0), it))
}

/// Returns `entry` with each typing mistake, and with each part of it commented out or deleted.
/// `step` is the distance between the positions of the typing mistakes.
fn mistakes(entry: &str, step: usize) -> Vec<String> {
    let mut all = vec![format!("name {entry}"), entry.to_lowercase()];
    for (at, _) in entry.match_indices(|it| it != '\n').step_by(step) {
        let (start, end) = entry.split_at(at);
        all.push(format!("{start}!{end}"));
        all.push(format!("{start}{}", &end[1..]));
        all.extend((at > 0).then(|| start.to_owned()));
    }
    let lines = Vec::from_iter(entry.lines());
    let edit = |mask: usize, change: &dyn Fn(&str) -> String| {
        let line = |(at, it): (usize, &&str)| match mask >> at & 1 {
            1 => change(it) + "\n",
            _ => format!("{it}\n"),
        };
        String::from_iter(lines.iter().enumerate().map(line))
    };
    let markers = 1 | 1 << (lines.len() - 1);
    for mask in 1..1 << lines.len() {
        all.push(edit(mask, &|it| format!("// {it}")));
        // Without both markers, what is left can be a correct file.
        if mask & markers != markers {
            all.push(edit(mask, &|it| format!("# {it}")));
            all.push(edit(mask, &|_| String::new()));
        }
    }
    all
}

#[test]
fn damaged_entry_grants_nothing_and_spares_its_neighbors() {
    let [other, ..] = keys();
    for neighbor in [other.to_string(), pem(&other), OTHER_OPENSSH.into()] {
        for (key, entry) in entries() {
            for mistake in mistakes(&entry, 1) {
                let text = format!("{neighbor}\n{mistake}\n{neighbor}");
                let list = KeyList::parse(&text, "list");
                assert!(
                    !list.keys.contains(&key) && !list.skipped.is_empty(),
                    "{text}"
                );
                // A bare key beside a lone marker cannot be told from the body of its block.
                let is_ambiguous = neighbor == other.to_string()
                    && mistake.trim().lines().count() == 1
                    && mistake.contains("--");
                assert!(list.keys.len() == 2 || is_ambiguous, "{text}");
            }
            let text = format!("{neighbor}\n#{}\n{neighbor}", entry.replace('\n', "\n#"));
            let keys = parse_public_keys(&text, "list").unwrap();
            assert!(keys.len() == 2 && !keys.contains(&key), "{text}");
        }
    }
}

fn load_store(directory: &TempDir) -> Result<AllowList, KeyError> {
    AllowList::load(&[
        (Role::Reader, &[directory.path().join("readers")]),
        (Role::Client, &[directory.path().join("clients")]),
    ])
}

#[test]
fn damaged_reader_never_writes_and_blocks_no_removal() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let [reader, removed_reader, removed_writer] = &keys;
    for (key, entry) in entries() {
        let mut mistakes = mistakes(&entry, tier(10, 1));
        // `cat` joins two lines if a file lacks its last line break.
        mistakes.push(format!("{OTHER_OPENSSH}{entry}"));
        for (mistake, was_writer) in mistakes.iter().flat_map(|it| [(it, false), (it, true)]) {
            let readers = write(&directory, "readers", &[reader, removed_reader]);
            let writer = if was_writer { &key } else { removed_writer };
            write(&directory, "clients", &[removed_writer, writer]);
            let mut list = load_store(&directory).unwrap();

            fs::write(readers, format!("{}\n{mistake}", pem(reader))).unwrap();
            write(&directory, "clients", &[&key]);
            poll(&mut list, 2 * SETTLED_POLLS);
            assert!(!list.trusted().contains(&key), "{mistake}");
            assert_eq!(trusted(&list, &keys), [true, false, false], "{mistake}");
            assert!(load_store(&directory).is_err(), "{mistake}");
        }
    }
}

#[test]
fn writers_return_once_the_readers_are_known() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let [reader, old, new] = &keys;
    for (content, keeps_writers) in [
        (Some(format!("{reader}\noops").as_bytes()), false),
        (Some(b"\xff\xfeM"), false),
        (Some(b""), true),
        (None, true),
    ] {
        let readers = write(&directory, "readers", &[reader]);
        write(&directory, "clients", &[reader, old]);
        let mut list = load_store(&directory).unwrap();
        match content {
            Some(content) => fs::write(readers, content).unwrap(),
            None => fs::remove_file(readers).unwrap(),
        }
        settle(&mut list);
        assert_eq!(trusted(&list, &keys), [true, keeps_writers, false]);
        write(&directory, "clients", &[reader, old, new]);
        let reports = settle(&mut list).join("\n");
        assert_eq!(trusted(&list, &keys), [true, keeps_writers, false]);
        assert!(reports.contains("are refused until"), "{reports}");
        write(&directory, "readers", &[reader]);
        assert_eq!(settle(&mut list), ["3"]);
    }
}

#[test]
fn readers_must_be_known_only_if_they_override_another_file() {
    let (directory, [a, b, _]) = (TempDir::new().unwrap(), keys());
    let readers = [
        write(&directory, "one", &[&a]),
        write(&directory, "two", &[]),
    ];
    let clients = [write(&directory, "clients", &[&b])];
    for (content, is_known) in [("oops", false), ("", false), ("# none", true)] {
        fs::write(&readers[1], content).unwrap();
        let (readers, clients) = ((Role::Reader, &readers[..]), (Role::Client, &clients[..]));
        assert_eq!(AllowList::load(&[readers, clients]).is_ok(), is_known);
        assert!(AllowList::load(&[clients, readers]).is_ok());
        assert!(AllowList::load(&[readers, (Role::Client, &[])]).is_ok());
    }
}
