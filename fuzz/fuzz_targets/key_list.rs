//! Parses a file of public keys. Accepted keys must survive a round trip.

#![no_main]

use aqueduct::secure::parse_public_keys;

const KEY: &str = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=";

libfuzzer_sys::fuzz_target!(|text: &str| {
    // Random input rarely contains a valid key or PEM markers, so substitute them for certain
    // single characters.
    let text = text
        .replace('K', KEY)
        .replace('<', "-----BEGIN PUBLIC KEY-----");
    match parse_public_keys(&text.replace('>', "-----END PUBLIC KEY-----"), "file") {
        Ok(keys) => {
            let lines: String = keys.iter().map(|key| format!("{key}\n")).collect();
            assert_eq!(
                parse_public_keys(&lines, "file").expect("they were valid"),
                keys
            );
        }
        Err(error) => assert!(!error.to_string().contains(char::is_control)),
    }
});
