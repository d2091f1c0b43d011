//! Keys and certificates that give handshakes of a chosen size.

use std::sync::Arc;

use aqueduct::Config;
use aqueduct::error::SecureError;
use aqueduct::protocol::crypto::{Provider, Session, Side};
use aqueduct_secure::rustls::pki_types::PrivatePkcs8KeyDer;
use aqueduct_secure::rustls::server::WebPkiClientVerifier;
use aqueduct_secure::rustls::{ClientConfig, NamedGroup, RootCertStore, ServerConfig};
use aqueduct_secure::{PrivateKey, Security, default_provider};

use super::keys::Keys;

const NAME: &str = "service.test";

/// The settings of a server, of a client that it accepts, and of one that it refuses.
#[derive(Clone)]
pub(crate) struct Identities {
    pub(crate) server: Config,
    pub(crate) client: Config,
    pub(crate) refused: Config,
}

impl Identities {
    pub(crate) fn keys() -> Self {
        let keys = Keys::new();
        let [client, server] = keys.configs();
        let unlisted = Security::new(&PrivateKey::generate().unwrap(), [keys.server.public_key()]);
        Identities {
            server,
            client,
            refused: Config::new().with_security(unlisted),
        }
    }

    /// Gives the accepted client a key, and a ClientHello with this much padding.
    pub(crate) fn with_long_hello(padding: usize) -> Self {
        let [client, server] = Keys::new().securities();
        Identities {
            client: Config::new().with_security(Padded(client, padding)),
            server: Config::new().with_security(server),
            ..Identities::keys()
        }
    }

    /// Gives each side a certificate of about this many bytes. That of the refused client has expired.
    pub(crate) fn certificates(server_bytes: u64, client_bytes: u64) -> Self {
        Identities::with_groups([server_bytes, client_bytes], &[NamedGroup::X25519])
    }

    /// The same with these groups at the clients. The server has only X25519.
    pub(crate) fn with_groups(
        [server_bytes, client_bytes]: [u64; 2],
        groups: &[NamedGroup],
    ) -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let key = || PrivatePkcs8KeyDer::from(pair.serialize_der()).into();
        let issue = |bytes: u64, year| {
            let padding = (15..bytes / 20).map(|it| format!("name{it:06}.example"));
            let mut params =
                rcgen::CertificateParams::new(Vec::from_iter(padding.chain([NAME.into()])))
                    .unwrap();
            params.serial_number = Some(1.into());
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            vec![params.self_signed(&pair).unwrap().der().clone()]
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(issue(0, 4_000));
        let with_only = |groups: &[NamedGroup]| {
            let mut provider = Arc::unwrap_or_clone(default_provider());
            provider.kx_groups.retain(|it| groups.contains(&it.name()));
            Arc::new(provider)
        };
        let (roots, provider) = (Arc::new(roots), with_only(&[NamedGroup::X25519]));
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier.build().unwrap())
            .with_single_cert(issue(server_bytes, 4_000), key());
        let [client, refused] = [4_000, 2_001].map(|year| {
            let config = ClientConfig::builder_with_provider(with_only(groups))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_client_auth_cert(issue(client_bytes, year), key());
            Config::new().with_security(Security::client(config.unwrap(), NAME.try_into().unwrap()))
        });
        let server = Config::new().with_security(Security::server(server.unwrap()));
        Identities {
            server,
            client,
            refused,
        }
    }
}

/// Appends this many bytes to the transport parameters, as a later version may.
#[derive(Debug)]
pub(crate) struct Padded(pub(crate) Security, pub(crate) usize);

impl Provider for Padded {
    fn start(&self, side: Side, parameters: Vec<u8>) -> Result<Box<dyn Session>, SecureError> {
        self.0.start(side, [parameters, vec![0; self.1]].concat())
    }

    fn key_life_log2(&self) -> u8 {
        self.0.key_life_log2()
    }
}
