//! Parses a file of public keys, or a private key. Accepted public keys must survive a round trip.

#![no_main]

use aqueduct::secure::{KeyList, PrivateKey, parse_public_keys, parse_server_keys};

const BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
const END: &str = "-----END PUBLIC KEY-----";
const KEY: &str = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=";

libfuzzer_sys::fuzz_target!(|text: &str| {
    if text.starts_with("-----BEGIN OPENSSH") {
        let file = tempfile::NamedTempFile::new().expect("a file can be created");
        std::fs::write(&file, text).expect("the file can be written");
        let _ = PrivateKey::load(&file);
    }
    // Random input rarely contains a valid key or PEM markers, so substitute them for certain
    // single characters.
    let text = text
        .replace('K', KEY)
        .replace('$', "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI")
        .replace('<', BEGIN)
        .replace('>', END);
    let list = KeyList::parse(&text, "file");
    let servers = parse_server_keys(&text, "file");
    // Nothing that comes before a whole block can hide it.
    let longer = KeyList::parse(&format!("{text}\n{BEGIN}\n{KEY}\n{END}"), "file");
    assert_eq!(longer.keys.len(), list.keys.len() + 1);
    // Only a lone marker can hide a bare key, and never silently.
    let longer = KeyList::parse(&format!("{text}\n{KEY}"), "file");
    assert!(
        longer.keys.len() == list.keys.len() + 1
            || (text.contains("BEGIN PUBLIC KEY") && !longer.skipped.is_empty())
    );
    // A block grants nothing without one of its markers.
    for broken in [
        format!("#{BEGIN}\n{KEY}\n{END}\n{text}"),
        format!("{text}\n{BEGIN}\n{KEY}\n#{END}"),
    ] {
        assert_eq!(KeyList::parse(&broken, "file").keys, list.keys);
    }
    match parse_public_keys(&text, "file") {
        Ok(keys) => {
            assert!(list.keys == keys && list.skipped.is_empty());
            assert_eq!(servers.expect("it takes the same formats"), keys);
            let lines: String = keys.iter().map(|key| format!("{key}\n")).collect();
            assert_eq!(
                parse_public_keys(&lines, "file").expect("they were valid"),
                keys
            );
        }
        Err(error) => assert!(!error.to_string().contains(char::is_control)),
    }
});
