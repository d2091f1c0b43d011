//! A private key and its file.
//!
//! The default provider is ring, because aws-lc-rs takes longer to build, and is no faster on a CPU
//! without VAES.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aqueduct_proto::crypto::PeerKey;
use pem_rfc7468::LineEnding;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::SigningKey;
use zeroize::Zeroizing;

use crate::file::{KeyError, read_text};
use crate::key_list::BEGIN;
use crate::openssh::{self, ED25519_PREFIX};

/// The key with which one side proves its identity. Its `Debug` output has only the public half.
pub struct PrivateKey {
    der: Zeroizing<PrivateKeyDer<'static>>,
    pub(crate) signer: Arc<dyn SigningKey>,
    public: PeerKey,
}

impl PrivateKey {
    /// Generates an Ed25519 key.
    ///
    /// # Errors
    /// If the system's random generator fails.
    pub fn generate() -> Result<Self, KeyError> {
        let mut der = [ED25519_PREFIX, &[0; 32]].concat();
        let filled = getrandom::fill(&mut der[ED25519_PREFIX.len()..]);
        filled.map_err(|error| KeyError::Crypto(format!("cannot generate a key: {error}")))?;
        PrivateKey::from_der(PrivatePkcs8KeyDer::from(der).into())
    }

    /// Loads a PEM file with an unencrypted Ed25519, ECDSA or RSA key, such as one from
    /// `openssl genpkey -algorithm ed25519`, or an Ed25519 key from `ssh-keygen`.
    ///
    /// The file is UTF-8, or UTF-16 with a byte order mark.
    ///
    /// # Errors
    /// If the file cannot be read or has no such key.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, KeyError> {
        let (path, text) = (path.as_ref(), read_text(path.as_ref())?);
        // A key pasted from a YAML file or a web page may be indented, or have empty lines.
        let mut lines = Zeroizing::new(String::with_capacity(text.len() + 1));
        let filled = text.lines().map(str::trim).filter(|it| !it.is_empty());
        lines.extend(filled.flat_map(|line| [line, "\n"]));
        let der = match lines.find(openssh::BEGIN) {
            Some(start) => openssh::private_key(lines[start..].trim_end()),
            None => PrivateKeyDer::from_pem_slice(lines.as_bytes()).map_err(|_| diagnose(&text)),
        };
        let der = der.map_err(|what| KeyError::invalid(path, None, what))?;
        PrivateKey::from_der(der).map_err(|error| KeyError::invalid(path, None, error))
    }

    /// Parses a DER-encoded key.
    ///
    /// # Errors
    /// If the key is not an Ed25519, ECDSA or RSA key.
    pub fn from_der(der: PrivateKeyDer<'static>) -> Result<Self, KeyError> {
        let der = Zeroizing::new(der);
        let signer = signer(&der, &default_provider())?;
        let public = signer.public_key().map(|it| PeerKey::from_der(&it));
        let public = public.ok_or(KeyError::Crypto("the key has no public half".into()))?;
        Ok(PrivateKey {
            der,
            signer,
            public,
        })
    }

    /// Returns the public half, for the peer to trust.
    pub fn public_key(&self) -> PeerKey {
        self.public.clone()
    }

    /// Writes the key to a new PEM file with mode 0600, and its public half to `PATH.pub`. On
    /// Windows, only the owner, the system and the administrators may open the first.
    ///
    /// # Errors
    /// `AlreadyExists` if either file exists. After an error, neither has been created.
    pub fn save(&self, path: impl AsRef<Path>) -> Result<(), KeyError> {
        let label = match *self.der {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let (path, mut public) = (path.as_ref(), path.as_ref().as_os_str().to_owned());
        public.push(".pub");
        create(path, create_private, label, self.der.secret_der())?;
        create(
            &PathBuf::from(public),
            create_public,
            "PUBLIC KEY",
            self.public.der(),
        )
        .inspect_err(|_| _ = fs::remove_file(path))
    }

    pub(crate) fn signer_of(
        &self,
        provider: &CryptoProvider,
    ) -> Result<Arc<dyn SigningKey>, KeyError> {
        signer(&self.der, provider)
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey")
            .field("public", &self.public)
            .finish_non_exhaustive()
    }
}

/// Returns rustls's ring provider, which [`Security::new`](crate::Security::new) uses.
///
/// It prefers AES-128-GCM, which is the fastest cipher, and as strong as X25519 and Ed25519.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange; `Security::with_provider` can add it"
)]
pub fn default_provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    let preferred = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider
        .cipher_suites
        .sort_by_key(|it| it.suite() != preferred);
    Arc::new(provider)
}

fn signer(
    der: &PrivateKeyDer<'_>,
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, KeyError> {
    let loaded = provider.key_provider.load_private_key(der.clone_key());
    loaded
        .map_err(|_| KeyError::Crypto("the key is damaged, or is not Ed25519, ECDSA or RSA".into()))
}

fn diagnose(text: &str) -> &'static str {
    if text.contains("ENCRYPTED") {
        "the key is encrypted; remove its passphrase with `openssl pkey`"
    } else if text.contains(BEGIN) || text.contains("ssh-ed25519 ") {
        "this is a public key; a private key is needed"
    } else {
        "the file has no complete PRIVATE KEY block"
    }
}

/// Writes a new PEM file, which `open` creates.
fn create(
    path: &Path,
    open: fn(&Path) -> io::Result<File>,
    label: &str,
    der: &[u8],
) -> Result<(), KeyError> {
    let text = pem_rfc7468::encode_string(label, LineEnding::LF, der).map(Zeroizing::new);
    let text = text.map_err(|error| KeyError::invalid(path, None, error))?;
    let mut file = open(path).map_err(KeyError::io(path))?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    // Windows does not remove a file that is open without sharing.
    drop(file);
    written
        .inspect_err(|_| _ = fs::remove_file(path))
        .map_err(KeyError::io(path))
}

fn create_public(path: &Path) -> io::Result<File> {
    create_with_mode(path, 0o644)
}

#[cfg(not(windows))]
fn create_private(path: &Path) -> io::Result<File> {
    create_with_mode(path, 0o600)
}

#[cfg_attr(
    not(unix),
    expect(unused_variables, reason = "only Unix has file modes")
)]
fn create_with_mode(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    options.write(true).create_new(true).open(path)
}

/// Creates a file, and replaces the ACL that it inherits from its directory.
#[cfg(windows)]
fn create_private(path: &Path) -> io::Result<File> {
    use std::os::windows::fs::OpenOptionsExt;

    use windows_permissions::constants::{AccessRights, SeObjectType, SecurityInformation};
    use windows_permissions::{LocalBox, SecurityDescriptor, wrappers};

    // Full access for the owner, the system and the administrators.
    let owner_only: LocalBox<SecurityDescriptor> =
        "D:P(A;;FA;;;OW)(A;;FA;;;SY)(A;;FA;;;BA)".parse()?;
    let acl = owner_only.dacl().ok_or(io::ErrorKind::InvalidData)?;
    let access = AccessRights::GenericWrite | AccessRights::ReadControl | AccessRights::WriteDac;
    // Without sharing, no other process can open the file for reading before the ACL is set.
    let mut options = File::options();
    options.access_mode(access.bits()).share_mode(0);
    let mut file = options.write(true).create_new(true).open(path)?;
    let kind = SeObjectType::SE_FILE_OBJECT;
    let parts = SecurityInformation::Dacl | SecurityInformation::ProtectedDacl;
    if let Err(error) =
        wrappers::SetSecurityInfo(&mut file, kind, parts, None, None, Some(acl), None)
    {
        drop(file);
        let _ = fs::remove_file(path);
        return Err(error);
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;
    use crate::key_list::read_public_keys;

    #[test]
    fn saved_key_is_owner_only_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let [path, public] = ["a.key", "a.key.pub"].map(|name| directory.path().join(name));
        let (key, other) = (
            PrivateKey::generate().unwrap(),
            PrivateKey::generate().unwrap(),
        );
        key.save(&path).unwrap();
        #[cfg(unix)]
        assert_eq!(
            std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777,
            0o600
        );
        #[cfg(windows)]
        {
            use windows_permissions::constants::{SeObjectType, SecurityInformation};
            use windows_permissions::wrappers::GetNamedSecurityInfo;
            let kind = SeObjectType::SE_FILE_OBJECT;
            let found = GetNamedSecurityInfo(&path, kind, SecurityInformation::Dacl).unwrap();
            let text = found.as_sddl().unwrap().into_string().unwrap();
            assert!(
                text.starts_with("D:P") && text.matches('(').count() == 3,
                "{text}"
            );
        }
        let refusal = || io::Error::from(other.save(&path).unwrap_err()).kind();
        assert_eq!(refusal(), ErrorKind::AlreadyExists);
        assert_eq!(
            PrivateKey::load(&path).unwrap().public_key(),
            key.public_key()
        );
        assert_eq!(
            format!("{key:?}"),
            format!("PrivateKey {{ public: {:?}, .. }}", key.public)
        );

        fs::remove_file(&path).unwrap();
        assert_eq!(
            (refusal(), path.exists()),
            (ErrorKind::AlreadyExists, false)
        );
        assert_eq!(read_public_keys(&public).unwrap(), [key.public_key()]);
        let error = PrivateKey::load(&public).unwrap_err().to_string();
        assert!(error.ends_with("a.key.pub: this is a public key; a private key is needed"));
    }

    /// The private key is from RFC 8410 s10.3, and the public key from s10.1.
    #[test]
    fn openssl_key_loads_despite_encoding_indentation_and_crlf() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let base64 = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";
        let [begin, end] = ["BEGIN", "END"].map(|word| format!("-----{word} PRIVATE KEY-----"));
        let text = format!("\u{feff}  {begin}\r\n  {base64} \r\n\t{end}\r\n");
        let utf_16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
        for bytes in [
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
            text.clone().into_bytes(),
        ] {
            fs::write(&file, bytes).unwrap();
            assert_eq!(
                PrivateKey::load(&file).unwrap().public_key().to_string(),
                "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE="
            );
        }
    }
}
