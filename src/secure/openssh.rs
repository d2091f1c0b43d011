//! Converts the Ed25519 keys of `ssh-keygen` to the DER forms that TLS uses.

use std::collections::BTreeSet;

use aqueduct_proto::crypto::PeerKey;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

/// The bytes that precede the 32 key bytes in the PKCS #8 encoding of an Ed25519 key (RFC 8410 s7).
pub(crate) const ED25519_PREFIX: &[u8] =
    b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The same for a `SubjectPublicKeyInfo` (RFC 8410 s4).
const ED25519_PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
pub(crate) const BEGIN: &str = "-----BEGIN OPENSSH PRIVATE KEY-----";

/// Parses a line of a `.pub` file. Options, as in `authorized_keys`, are refused, because their
/// restrictions would not apply.
pub(crate) fn public_key(line: &str) -> Option<PeerKey> {
    let mut fields = line.split_whitespace();
    let line = format!("{} {}", fields.next()?, fields.next()?);
    let key = ssh_key::PublicKey::from_openssh(&line).ok()?;
    let der = [ED25519_PUBLIC_PREFIX, &key.key_data().ed25519()?.0].concat();
    Some(PeerKey::from_der(&der))
}

/// A line of `ssh-keyscan` or of `known_hosts`.
pub(crate) struct HostKey<'a> {
    host: &'a str,
    kind: &'a str,
    base64: &'a str,
    /// The line without its host.
    pub(crate) key: &'a str,
}

impl<'a> HostKey<'a> {
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        let (host, key) = line.split_once(char::is_whitespace)?;
        let mut fields = key.split_whitespace();
        let (kind, base64) = (fields.next()?, fields.next().unwrap_or_default());
        // Markers and options stand where the host does, and would limit the trust in the key.
        let is_host = !host.contains(['@', '"']) && !["restrict", "cert-authority"].contains(&host);
        let has_type = ["ssh-", "ecdsa-", "sk-"]
            .iter()
            .any(|it| kind.starts_with(it));
        (is_host && has_type).then(|| HostKey {
            host,
            kind,
            base64,
            key: key.trim_start(),
        })
    }

    pub(crate) fn is_ed25519(&self) -> bool {
        self.kind.starts_with("ssh-ed25519")
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.host.split(',')
    }

    /// Replaces a hashed name with the one of `names` that has its hash, if any has.
    pub(crate) fn unhashed(self, names: &'a [String]) -> Self {
        let name = names.iter().find(|it| is_hash_of(self.host, it).is_some());
        let host = name.map_or(self.host, String::as_str);
        HostKey { host, ..self }
    }
}

/// Checks a name of the form `|1|SALT|HMAC`, as ssh writes it with `HashKnownHosts`.
fn is_hash_of(hashed: &str, name: &str) -> Option<()> {
    let (salt, hash) = hashed.strip_prefix("|1|")?.split_once('|')?;
    let [salt, hash] = [salt, hash].map(|it| BASE64_STANDARD.decode(it).ok());
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &salt?);
    hmac::verify(&key, name.as_bytes(), &hash?).ok()
}

/// Returns the host that `ssh-keygen -F` names in its comments.
pub(crate) fn selected_host(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("# Host ")?;
    rest.split_whitespace().next()
}

/// Returns whether a line belongs to another host than the first Ed25519 key does.
///
/// Names with that same key are aliases. A key of another type is not trusted, so its line needs only
/// one of those names. Each hashed name has its own salt, so it counts as another name.
pub(crate) fn has_several_hosts(lines: &[HostKey<'_>]) -> bool {
    let Some(first) = lines.iter().find(|it| it.is_ed25519()) else {
        return false;
    };
    let aliases = lines.iter().filter(|it| it.base64 == first.base64);
    let names = BTreeSet::from_iter(aliases.clone().flat_map(HostKey::names));
    let aliases = BTreeSet::from_iter(aliases.map(|it| it.host));
    !lines.iter().all(|it| {
        let is_untrusted_alias = !it.is_ed25519() && it.names().any(|it| names.contains(&it));
        aliases.contains(it.host) || is_untrusted_alias
    })
}

pub(crate) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, &'static str> {
    const UNSUPPORTED: &str = "this OpenSSH key is damaged, or is not Ed25519";
    let key = ssh_key::PrivateKey::from_openssh(pem).map_err(|_| UNSUPPORTED)?;
    if key.is_encrypted() {
        return Err("the key has a passphrase; remove it from a copy with `ssh-keygen -p -f COPY`");
    }
    let seed: &[u8; 32] = key
        .key_data()
        .ed25519()
        .ok_or(UNSUPPORTED)?
        .private
        .as_ref();
    Ok(PrivatePkcs8KeyDer::from([ED25519_PREFIX, seed].concat()).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PrivateKey, parse_public_keys, parse_server_keys};

    /// These keys are from `ssh-keygen`, and have no other use.
    const PUBLIC: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIE7FfvYRqj/WxIFXLkuTMBzmkCXWQJwt8MkBzsVofqcP test";
    const PRIVATE: &str = "
        b3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAEbm9uZQAAAAAAAAABAAAAMwAAAAtzc2gtZW
        QyNTUxOQAAACBOxX72Eao/1sSBVy5LkzAc5pAl1kCcLfDJAc7FaH6nDwAAAIgtivNgLYrz
        YAAAAAtzc2gtZWQyNTUxOQAAACBOxX72Eao/1sSBVy5LkzAc5pAl1kCcLfDJAc7FaH6nDw
        AAAEDRePNb5kfhjBqQESrFSGCxM4Y72dj0C6HonfhJ7rhIZE7FfvYRqj/WxIFXLkuTMBzm
        kCXWQJwt8MkBzsVofqcPAAAABHRlc3QB";
    const WITH_PASSPHRASE: &str = "
        b3BlbnNzaC1rZXktdjEAAAAACmFlczI1Ni1jdHIAAAAGYmNyeXB0AAAAGAAAABAvgPrdlL
        Fk0ET0i465LgxQAAAAEAAAAAEAAAAzAAAAC3NzaC1lZDI1NTE5AAAAICuaxRr+X4JTfU+i
        620fc1zla9GSvCgOgSdMcDGA4tBdAAAAkB/F6cPN3gaCVdy7qAk5GFVdVs8iP1ahe+8fPI
        Lp14+zhnGPgdG0tnXp0AoAUlUyM4n5NckSGoRxHl79QwIaKOwzo7bfPI+/VYLfEqXkCCD8
        K4MECXQnuUDKpocG01tN+mpj4m/pcnav3mTqh4RLd/6hOZiZ1JXvK4tMMoJ8NX4BaesPcn
        cc4pM4uduENBJEvQ==";

    fn load(base64: &str) -> Result<PeerKey, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("\n{BEGIN}{base64}\n{}\n\n", BEGIN.replace("BEGIN", "END"));
        std::fs::write(&file, text.replace('\n', "\r\n")).unwrap();
        let key = PrivateKey::load(&file).map_err(|error| error.to_string())?;
        Ok(key.public_key())
    }

    #[test]
    fn both_halves_of_an_openssh_key_match() {
        let text = format!("{PUBLIC}\n{}", PUBLIC.replace(' ', " \t"));
        let key = load(PRIVATE).unwrap();
        assert_eq!(
            parse_public_keys(&text, "list").unwrap(),
            [key.clone(), key]
        );
    }

    #[test]
    fn doubled_line_breaks_are_ignored() {
        let doubled = load(&PRIVATE.replace('\n', "\n\n"));
        assert_eq!(doubled.unwrap(), load(PRIVATE).unwrap());
    }

    #[test]
    fn unusable_openssh_keys_get_clear_errors() {
        assert!(load(WITH_PASSPHRASE).unwrap_err().contains("ssh-keygen -p"));
        assert!(load(&PRIVATE[..200]).unwrap_err().contains("damaged"));
        for (line, expected) in [
            (format!("restrict {PUBLIC}"), "has options"),
            (PUBLIC.replace("ssh-ed25519", "ssh-rsa"), "not Ed25519"),
        ] {
            let error = parse_public_keys(&line, "list").unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_server_keys_may_follow_a_host_name() {
        let others = "# a:22 SSH-2.0\na ssh-rsa AAAA\na ecdsa-sha2-nistp256 AAAA\n";
        for host in [
            "example.org",
            "[::1]:2222",
            "a,192.0.2.1",
            "|1|c2FsdA==|aGFzaA==",
        ] {
            let text = format!("{others}a {PUBLIC}").replace("\na ", &format!("\n{host} "));
            assert_eq!(
                parse_server_keys(&text, "list").unwrap(),
                [load(PRIVATE).unwrap()]
            );
            assert_eq!(crate::KeyList::parse(&text, "list").keys, []);
        }
        for limit in ["@revoked a", "@cert-authority *", "restrict", "from=\"a\""] {
            parse_server_keys(&format!("a {PUBLIC}\n{limit} {PUBLIC}"), "list").unwrap_err();
        }
        let error = parse_server_keys(others, "list").unwrap_err();
        assert_eq!(error.to_string(), "list: no host key is Ed25519");
    }

    #[test]
    fn hashed_names_are_one_host_only_if_they_are_hashes_of_one_name() {
        // `ssh-keygen -H` has made the first two from `north`, and the third from `south`.
        let [north, north_again, south] = [
            "|1|HydhnVviqScXskc6CgPYUnqj0r4=|8XHftecZWaJdLPPDI32WBu2o/DE=",
            "|1|cwnwsi59DCqE9ygJmMiBCyBndDM=|SF4uDPpePqqV5hPRmWymXyD9mb8=",
            "|1|/aWXfMu1dsqkN3pOmRHeROPcrdI=|4432xd101s4yfaeYziMCKXrQ+IA=",
        ];
        let file = tempfile::NamedTempFile::new().unwrap();
        for (comment, host, owner, is_trusted) in [
            ("", "North", north_again, true),
            ("# Host north found: line 1", "192.0.2.1", north_again, true),
            ("", "south", north_again, false),
            ("", "north", south, false),
            ("# Host north found: line 1", "south", south, false),
        ] {
            let text = format!("{comment}\n{north} ssh-rsa AAAA\n{owner} {PUBLIC}");
            std::fs::write(&file, &text).unwrap();
            let keys = crate::read_server_keys_of(&file, host);
            assert_eq!(keys.is_ok(), is_trusted, "{host}: {text}");
        }
    }

    #[test]
    fn server_keys_name_at_most_one_host() {
        let other = PUBLIC.replace("E7Ff", "E7Fg");
        for (lines, trusted) in [
            ("a ONE;b TWO", None),
            ("a ONE;[a]:2222 TWO", None),
            ("a,192.0.2.1 ONE;b,192.0.2.1 TWO", None),
            ("a ssh-rsa AAAA;b ONE", None),
            ("|1|a ONE;|1|b TWO", None),
            ("|1|a ONE;b TWO", None),
            ("|1|a ssh-rsa AAAA;b ONE", None),
            ("|1|a ssh-rsa AAAA;|1|b ssh-rsa BBBB;|1|c ONE", None),
            ("|1|a ssh-rsa AAAA;|1|b ONE", None),
            ("|1|a ONE;|1|b ONE", Some(2)),
            ("a ONE;192.0.2.1 ssh-rsa AAAA;192.0.2.1 ONE", Some(2)),
            ("a,192.0.2.1 ONE;a ecdsa-x AAAA", Some(1)),
            ("a ONE;a TWO", Some(2)),
            ("ONE;TWO", Some(2)),
        ] {
            let text = lines.replace("ONE", PUBLIC).replace("TWO", &other);
            match parse_server_keys(&text.replace(';', "\n"), "list") {
                Ok(keys) => assert_eq!(Some(keys.len()), trusted, "{lines}"),
                Err(error) => assert!(
                    trusted.is_none() && error.to_string().contains("several hosts"),
                    "{lines}: {error}"
                ),
            }
        }
    }
}
