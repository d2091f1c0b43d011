//! `kv` and `chain` print one record per line, whatever their input holds.

use std::io::{BufRead, BufReader};

use crate::process::Sandbox;
use crate::store::Store;

#[test]
fn keys_and_values_cannot_forge_output_lines() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 20_000);
    let written = store.kv(&["put", "start", ""]).expect(0, "");
    let start: u64 = written.trim().rsplit(' ').next().unwrap().parse().unwrap();
    let records = [
        ("a/1", "plain = text", "a/1 = plain = text"),
        ("a/2", "x\n9 a/1 is deleted", r"a/2 = x\n9 a/1 is deleted"),
        ("a/3", "\\n\r\x1b\u{2028}", r"a/3 = \\n\r\u{1b}\u{2028}"),
        ("a/4 = x", "y", r"a/4\x20=\x20x = y"),
        ("a/5\na/1", "é", r"a/5\na/1 = é"),
    ];
    for (key, value, _) in records {
        store.kv(&["put", key, value]).expect(0, "");
        assert_eq!(store.kv(&["get", key, "--raw"]).expect(0, ""), value);
        assert_eq!(store.kv(&["get", key]).expect(0, ""), format!("{value}\n"));
    }
    let mut expected = records.map(|it| it.2).to_vec();
    let list = store.kv(&["list", "a/"]).expect(0, "");
    assert_eq!(store.kv(&["list", "a/", "--by-page"]).expect(0, ""), list);
    let keys = store.kv(&["list", "a/4", "--keys"]).expect(0, "");
    let json = store.kv(&["list", "a/4", "--json"]).expect(0, "");
    store.kv(&["delete", "a/4 = x"]).expect(0, "");

    let address = &store.address;
    let mut watch = sandbox.start(&format!(
        "kv watch a/ --after {start} --nodes {address} --insecure"
    ));
    let lines = BufReader::new(watch.child.stdout.take().unwrap()).lines();
    let events = lines.skip(1).take(expected.len() + 1).map(Result::unwrap);
    let changes = Vec::from_iter(events.map(|it| it.split_once(' ').unwrap().1.to_owned()));
    expected.push(r"a/4\x20=\x20x is deleted");
    assert_eq!(changes, expected);
    assert_eq!(Vec::from_iter(list.lines()), expected[..records.len()]);
    assert_eq!(keys, "a/4 = x\n");
    assert!(json.contains(r#""key":"a/4 = x""#), "{json}");
}

#[test]
fn errors_are_one_short_line() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 21_000);
    let _replica = store.replica(60_000);
    let long = "x".repeat(50_000);
    let shortened = format!("\"{}\"... (50000 bytes)", &long[..200]);
    for (value, by_kv, by_chain) in [
        ("a\nkv: \"b\\", r#""a\nkv: \"b\\""#, r#""a\nkv: \"b\\""#),
        ("red", "red", "\"red\""),
        ("nothing", "\"nothing\"", "\"nothing\""),
        (&long, &shortened, "another value"),
    ] {
        store.kv(&["put", "k", value]).expect(0, "");
        store.chain(&["put", "k", value]).expect(0, "");
        let (cas, holds) = (["cas", "k", "old", "new"], format!("holds {by_kv}\n"));
        store.kv(&cas).expect(1, &holds);
        store.kv(&["write-once", "k", "new"]).expect(1, &holds);
        store.chain(&cas).expect(1, &format!("holds {by_chain}\n"));
        assert_eq!(
            store.chain(&["get", "k"]).expect(0, ""),
            format!("{value}\n")
        );
    }
    let set_address = |address| store.kv(&["set-address", "1", address]);
    set_address("a\nb\\").expect(1, r"kv: `a\nb\\` is not HOST:PORT");
    set_address(&long).expect(1, "x[48019 bytes omitted]x");
    let backup = store.kv(&["backup", "a\nb"]).expect(0, "");
    assert!(backup.starts_with(r"a\nb holds revision "), "{backup}");
}
