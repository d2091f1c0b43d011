//! Files of public keys, such as an allow-list.

use std::path::Path;

use aqueduct_proto::crypto::PeerKey;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use webpki::RawPublicKeyEntity;

use crate::file::{KeyError, read_text};
use crate::openssh;

pub(crate) const BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
pub(crate) const END: &str = "-----END PUBLIC KEY-----";

/// Reads a file of one or more public keys.
///
/// Each entry is a `PUBLIC KEY` PEM block, its base64 on one line, or an `ssh-ed25519` line of
/// OpenSSH. Blank lines, comments from `#` on, any line ending and a byte order mark are allowed.
///
/// # Errors
/// If the file cannot be read, has no key, or has a bad entry. The error gives a bad entry's line
/// number.
pub fn read_public_keys(path: impl AsRef<Path>) -> Result<Vec<PeerKey>, KeyError> {
    parse_public_keys(&read_text(path.as_ref())?, path)
}

/// Like [`read_public_keys`], but parses a string. `origin` is the file name to show in errors.
///
/// # Errors
/// If the text has no key, or a bad entry.
pub fn parse_public_keys(text: &str, origin: impl AsRef<Path>) -> Result<Vec<PeerKey>, KeyError> {
    let invalid = |line, what| KeyError::invalid(origin.as_ref(), line, what);
    let mut keys = Vec::new();
    // The PEM block being read: the number of its first line, and its base64 text so far.
    let mut block: Option<(usize, String)> = None;
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines) {
        // Concatenated files can each have a byte order mark.
        let line = line.split('#').next().unwrap_or_default();
        let line = line.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
        let (first, base64) = match (line, &mut block) {
            ("", _) => continue,
            (BEGIN, None) => {
                block = Some((number, String::new()));
                continue;
            }
            (END, Some(open)) => std::mem::take(open),
            (_, Some(_)) if line.starts_with("-----") => break,
            (_, Some((_, base64))) => {
                base64.push_str(line);
                continue;
            }
            (_, None) => (number, line.to_owned()),
        };
        block = None;
        let key = decode(&base64).or_else(|| openssh::public_key(&base64));
        keys.push(key.ok_or_else(|| invalid(Some(first), diagnose(&base64)))?);
    }
    match block {
        Some((first, _)) => Err(invalid(
            Some(first),
            "this PEM block has no END line of its own",
        )),
        None if keys.is_empty() => Err(invalid(None, "the file has no public key")),
        None => Ok(keys),
    }
}

fn decode(base64: &str) -> Option<PeerKey> {
    let der = SubjectPublicKeyInfoDer::from(BASE64_STANDARD.decode(base64).ok()?);
    RawPublicKeyEntity::try_from(&der).ok()?;
    // Reject a private key. Inside the outer DER header, a `SubjectPublicKeyInfo` starts with a
    // SEQUENCE (0x30), whereas a private key starts with its version number.
    let header_len = 2 + der
        .get(1)
        .map_or(0, |it| usize::from(it.saturating_sub(0x80)));
    (der.get(header_len) == Some(&0x30)).then(|| PeerKey::from_der(&der))
}

/// Describes a bad entry without quoting it, because it may be a secret.
fn diagnose(entry: &str) -> &'static str {
    if entry.contains("PRIVATE KEY") {
        "this is a private key; use its .pub file, or `openssl pkey -pubout`"
    } else if entry.contains("CERTIFICATE") {
        "this is a certificate, not a public key"
    } else if entry.contains("ssh-") || entry.contains("ecdsa-") {
        "this is an OpenSSH key that is damaged, has options, or is not Ed25519"
    } else {
        "expected a PUBLIC KEY block, its base64 on one line, or a comment after #"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example public key from RFC 8410 s10.1.
    const KEY: &str = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=";
    /// The example private key from RFC 8410 s10.3.
    const PRIVATE: &str = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";

    #[test]
    fn key_list_allows_comments_and_any_line_ending() {
        let (start, end) = KEY.split_at(20);
        let text = format!("\u{feff}# é\n\n {BEGIN}\n{start}\n{end}\n{END}\n\t{KEY} # laptop");
        for ending in ["\n", "\r\n", "\r"] {
            let keys = parse_public_keys(&text.replace('\n', ending), "list").unwrap();
            assert_eq!(
                Vec::from_iter(keys.iter().map(PeerKey::to_string)),
                [KEY; 2]
            );
        }
    }

    #[test]
    fn bad_entry_error_names_line_but_omits_content() {
        for (entry, what) in [
            (format!("{KEY} laptop"), "expected a PUBLIC KEY"),
            (KEY[..56].to_owned(), "expected a PUBLIC KEY"),
            (PRIVATE.to_owned(), "expected a PUBLIC KEY"),
            (format!("{BEGIN}\n{END}"), "expected a PUBLIC KEY"),
            (format!("{BEGIN}\n{KEY}"), "this PEM block has no END"),
            (
                format!("{BEGIN}\n{KEY}\n{END}{BEGIN}\n{KEY}\n{END}"),
                "this PEM block has no END",
            ),
            (
                format!("-----BEGIN PRIVATE KEY-----\n{PRIVATE}"),
                "this is a private key",
            ),
            ("ssh-ed25519 AAAA".to_owned(), "this is an OpenSSH key"),
        ] {
            let text = format!("{KEY}\r\n\r\n{entry}");
            let error = parse_public_keys(&text, "list").unwrap_err().to_string();
            assert!(error.starts_with(&format!("list:3: {what}")), "{error}");
            assert!(!error.contains(&PRIVATE[30..40]));
        }
        let error = parse_public_keys("# none\n", "list").unwrap_err();
        assert_eq!(error.to_string(), "list: the file has no public key");
    }
}
