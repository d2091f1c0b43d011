//! A mistake in a key file grants no more than the correct file would.

use aqueduct_secure::parse_public_keys;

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
fn mistakes(entry: &str) -> Vec<String> {
    let mut all = vec![format!("name {entry}"), entry.to_lowercase()];
    for (at, _) in entry.match_indices(|it| it != '\n') {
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
            for mistake in mistakes(&entry) {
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
fn damaged_reader_grants_nothing_and_spares_the_writers() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let [reader, damaged, writer] = &keys;
    let readers = write(&directory, "readers", &[reader, damaged]);
    write(&directory, "clients", &[writer]);
    let mut list = load_store(&directory).unwrap();
    fs::write(readers, format!("{reader}\n!{damaged}")).unwrap();
    settle(&mut list);
    assert_eq!(trusted(&list, &keys), [true, false, true]);
}

#[test]
fn damaged_reader_that_is_also_a_writer_does_not_start_as_a_writer() {
    let (directory, [reader, both, _]) = (TempDir::new().unwrap(), keys());
    write(&directory, "clients", &[&both]);
    let readers = directory.path().join("readers");
    fs::write(readers, format!("{reader}\n{both} intern")).unwrap();
    let error = load_store(&directory).err().unwrap().to_string();
    assert!(error.contains("readers:2: "), "{error}");
}

#[test]
fn key_that_is_both_a_reader_and_a_writer_is_refused() {
    let (directory, keys) = (TempDir::new().unwrap(), keys());
    let [reader, both, writer] = &keys;
    write(&directory, "readers", &[reader, both]);
    write(&directory, "clients", &[writer]);
    let mut list = load_store(&directory).unwrap();
    write(&directory, "clients", &[writer, both]);
    let error = load_store(&directory).err().unwrap().to_string();
    assert!(
        error.contains("readers:2: this reader is also a writer in "),
        "{error}"
    );
    assert_eq!(
        settle(&mut list),
        [format!("{error}. Until then it is refused"), "2".into()]
    );
    assert_eq!(trusted(&list, &keys), [true, false, true]);
    write(&directory, "clients", &[writer]);
    assert_eq!(settle(&mut list), ["3"]);
}
