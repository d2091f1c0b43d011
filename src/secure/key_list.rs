//! Files of public keys, such as an allow-list.

use std::path::Path;

use aqueduct_proto::crypto::PeerKey;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use webpki::RawPublicKeyEntity;

use self::entries::{Entry, entries};
use crate::file::{KeyError, read_text};
use crate::openssh::{self, HostKey};

mod entries;

pub(crate) const BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
pub(crate) const END: &str = "-----END PUBLIC KEY-----";
const NO_KEY: &str = "the file has no public key";
const SEVERAL_HOSTS: &str = "the file names several hosts, and any of them could pose as the \
    server; select one with `ssh-keygen -F HOST`, or list only its ssh-ed25519 keys without host names";
/// The most bad entries that a [`KeyList`] names, so that a wrong file cannot flood a log.
const SKIPPED_MAX: usize = 1_000;

/// The usable keys of a file, and the reasons why its other entries grant nothing.
///
/// Unlike [`read_public_keys`], this lets the removal of a key apply beside a bad entry, as sshd
/// does. The formats are the same. Skipping is safe only in a file that grants rights. Read one
/// that restricts them with [`read_public_keys`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct KeyList {
    /// The keys, in the order of the file. There may be none.
    pub keys: Vec<PeerKey>,
    /// The line on which each of the keys starts, counted from 1.
    pub lines: Vec<usize>,
    /// An error for each of the first 1,000 unsupported or malformed entries.
    pub skipped: Vec<KeyError>,
}

impl KeyList {
    /// Reads a file of public keys.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(path: impl AsRef<Path>) -> Result<KeyList, KeyError> {
        Ok(KeyList::parse(&read_text(path.as_ref())?, path))
    }

    /// Like [`KeyList::read`], but parses a string. `origin` is the file name to show in errors.
    pub fn parse(text: &str, origin: impl AsRef<Path>) -> KeyList {
        let mut list = KeyList::default();
        entries(text).for_each(|entry| list.add(&entry, origin.as_ref()));
        list
    }

    fn add(&mut self, entry: &Entry, origin: &Path) {
        let problem = match (decode(&entry.text), openssh::public_key(&entry.text)) {
            (None, None) => diagnose(&entry.text),
            (Some(_), _) if entry.is_beside_lone_marker => {
                "this key is in a PEM block that is damaged or partly commented out"
            }
            (Some(key), _) | (_, Some(key)) => {
                self.keys.push(key);
                self.lines.push(entry.line);
                if !has_key_in_comment(&entry.text) {
                    return;
                }
                "a second key follows without a line break"
            }
        };
        if self.skipped.len() < SKIPPED_MAX {
            let error = KeyError::invalid(origin, Some(entry.line), problem);
            self.skipped.push(error);
        }
    }

    fn require_all(self, origin: &Path, if_empty: &str) -> Result<Vec<PeerKey>, KeyError> {
        match self.skipped.into_iter().next() {
            Some(error) => Err(error),
            None if self.keys.is_empty() => Err(KeyError::invalid(origin, None, if_empty)),
            None => Ok(self.keys),
        }
    }
}

/// Reads a file of one or more public keys.
///
/// Each entry is a `PUBLIC KEY` PEM block, its base64 on one line, or an `ssh-ed25519` line of
/// OpenSSH. Blank lines, comments from `#` on and any line ending are allowed. The file is UTF-8,
/// or UTF-16 with a byte order mark.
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
    KeyList::parse(text, &origin).require_all(origin.as_ref(), NO_KEY)
}

/// Like [`read_public_keys`], but also takes the Ed25519 keys from the output of `ssh-keyscan` for
/// one host.
///
/// It also takes the output of `ssh-keygen -F HOST`, whose comments tell to which host hashed names
/// belong. For other hashed names, use [`read_server_keys_of`].
///
/// # Errors
/// If the file cannot be read, has no usable key, has a bad entry, or names several hosts.
pub fn read_server_keys(path: impl AsRef<Path>) -> Result<Vec<PeerKey>, KeyError> {
    parse_server_keys(&read_text(path.as_ref())?, path)
}

/// Like [`read_server_keys`], for a file in which `host` may be hashed, as by `ssh-keyscan -H`.
///
/// # Errors
/// As [`read_server_keys`].
pub fn read_server_keys_of(path: impl AsRef<Path>, host: &str) -> Result<Vec<PeerKey>, KeyError> {
    server_keys(&read_text(path.as_ref())?, path.as_ref(), Some(host))
}

/// Like [`read_server_keys`], but parses a string. `origin` is the file name to show in errors.
///
/// # Errors
/// If the text has no usable key, has a bad entry, or names several hosts.
pub fn parse_server_keys(text: &str, origin: impl AsRef<Path>) -> Result<Vec<PeerKey>, KeyError> {
    server_keys(text, origin.as_ref(), None)
}

fn server_keys(text: &str, origin: &Path, host: Option<&str>) -> Result<Vec<PeerKey>, KeyError> {
    // The limit of DNS bounds the work for each line.
    let names = host.into_iter().chain(openssh::selected_host(text));
    let names = Vec::from_iter(names.filter(|it| it.len() <= 255).map(str::to_lowercase));
    let entries = Vec::from_iter(entries(text));
    let named = entries.iter().filter_map(|it| HostKey::parse(&it.text));
    if openssh::has_several_hosts(&Vec::from_iter(named.map(|it| it.unhashed(&names)))) {
        return Err(KeyError::invalid(origin, None, SEVERAL_HOSTS));
    }
    let (mut list, mut if_empty) = (KeyList::default(), NO_KEY);
    for entry in entries {
        match HostKey::parse(&entry.text).map(|it| (it.is_ed25519(), it.key.to_owned())) {
            Some((false, _)) => if_empty = "no host key is Ed25519",
            Some((true, text)) => list.add(&Entry { text, ..entry }, origin),
            None => list.add(&entry, origin),
        }
    }
    list.require_all(origin, if_empty)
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

/// Returns whether the comment of an OpenSSH line holds an Ed25519 key. `cat` produces such a line
/// from a file that lacks its last line break.
fn has_key_in_comment(entry: &str) -> bool {
    /// How the base64 of every such key starts, in OpenSSH's form and in DER.
    const STARTS: [&str; 2] = ["AAAAC3NzaC1lZDI1NTE5", "MCowBQYDK2VwAyEA"];
    let mut comment = entry.split_whitespace().skip(2);
    comment.any(|word| STARTS.iter().any(|it| word.contains(it)))
}

/// Describes a bad entry without quoting it, because it may be a secret.
fn diagnose(entry: &str) -> &'static str {
    if entry == BEGIN {
        "this PEM block has no END line of its own"
    } else if entry == END {
        "this PEM block has no BEGIN line of its own"
    } else if entry.contains("PRIVATE KEY") {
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

    #[test]
    fn bad_entries_hide_no_other_and_are_bounded() {
        let text = format!("ssh-rsa AAAA\n{BEGIN}\nMCow\n{KEY}\n{BEGIN}\n{KEY}\n{END}\n{END}\n");
        let list = KeyList::parse(&text, "list");
        let lines = list.skipped.iter().map(|it| it.to_string()[..6].to_owned());
        assert_eq!(
            Vec::from_iter(lines),
            ["list:1", "list:2", "list:3", "list:8"]
        );
        assert_eq!(list.keys.len(), 2);
        let list = KeyList::parse(&text.repeat(300), "list");
        assert_eq!((list.keys.len(), list.skipped.len()), (600, SKIPPED_MAX));
    }
}
