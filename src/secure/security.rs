//! The settings of one side of a secure connection.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use aqueduct_proto::crypto::{PeerKey, Provider, Session, Side};
use aqueduct_proto::error::SecureError;
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, ProducesTickets};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{ClientConfig, ServerConfig, quic};

use crate::file::KeyError;
use crate::groups::{Preferred, X25519Share, without_nist_curves};
use crate::key_list::read_public_keys;
use crate::pinning::Pinned;
use crate::private_key::{PrivateKey, default_provider};
use crate::session::Tls;
use crate::trust::TrustList;

const ALPN: &[u8] = b"aqueduct/1";
/// The base-2 logarithm of the default number of packets per key. That number is half of the
/// AES-GCM confidentiality limit (RFC 9001 s6.6).
const KEY_LIFE_LOG2: u8 = 22;

/// A local identity, and the peers that it trusts. Pass it to `Config::with_security`.
#[derive(Clone)]
pub struct Security {
    /// The configuration for connecting, and the server's name unless each URI supplies it.
    client: Option<(Arc<ClientConfig>, Option<ServerName<'static>>)>,
    server: Option<Arc<ServerConfig>>,
    /// The same without the NIST curves, unless the application has supplied the configuration.
    preferred_server: Option<Arc<ServerConfig>>,
    /// The verifiers of the two configurations, unless the application has supplied its own.
    client_pinned: Option<Arc<Pinned>>,
    server_pinned: Option<Arc<Pinned>>,
    key_life_log2: u8,
}

impl Security {
    /// Authenticates with `key`, and accepts only peers that have one of the `trusted` keys.
    ///
    /// The result serves both for connecting and for listening.
    pub fn new(key: &PrivateKey, trusted: impl IntoIterator<Item = PeerKey>) -> Self {
        Security::with_trust_list(key, &TrustList::new(trusted))
    }

    /// Like [`Security::new`], with a list whose keys can be replaced later.
    pub fn with_trust_list(key: &PrivateKey, trusted: &TrustList) -> Self {
        let mut security =
            Security::preferring_x25519(key, key.signer.clone(), trusted, default_provider())
                .expect("ring supports TLS 1.3");
        if let Some((client, _)) = &mut security.client {
            Arc::make_mut(client).kx_selector = &X25519Share;
        }
        security
    }

    /// Like [`Security::new`], with a [private key file](PrivateKey::load) and a
    /// [file of public keys](read_public_keys).
    ///
    /// # Errors
    /// If either file cannot be read or is invalid.
    pub fn from_files(key: impl AsRef<Path>, trusted: impl AsRef<Path>) -> Result<Self, KeyError> {
        Ok(Security::new(
            &PrivateKey::load(key)?,
            read_public_keys(trusted)?,
        ))
    }

    /// Like [`Security::new`], with another crypto provider than ring. rustls then chooses among
    /// its key exchange groups, except that a server takes a client's key share for X25519 before
    /// a NIST curve. To require such a curve, leave X25519 out.
    ///
    /// # Errors
    /// If the provider lacks TLS 1.3 or cannot use the key.
    pub fn with_provider(
        key: &PrivateKey,
        trusted: impl IntoIterator<Item = PeerKey>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, KeyError> {
        Security::with_provider_and_trust_list(key, &TrustList::new(trusted), provider)
    }

    /// Like [`Security::with_provider`], with a list whose keys can be replaced later.
    ///
    /// # Errors
    /// If the provider lacks TLS 1.3 or cannot use the key.
    pub fn with_provider_and_trust_list(
        key: &PrivateKey,
        trusted: &TrustList,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, KeyError> {
        let pinned = Security::preferring_x25519(key, key.signer_of(&provider)?, trusted, provider);
        pinned.map_err(|error| KeyError::Crypto(error.to_string()))
    }

    fn preferring_x25519(
        key: &PrivateKey,
        signer: Arc<dyn SigningKey>,
        trusted: &TrustList,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, rustls::Error> {
        let with = |provider| Security::pinned(key, signer.clone(), trusted, provider);
        let preferred = without_nist_curves(&provider).map(with).transpose()?;
        Ok(Security {
            preferred_server: preferred.and_then(|it| it.server),
            ..with(provider)?
        })
    }

    fn pinned(
        key: &PrivateKey,
        signer: Arc<dyn SigningKey>,
        trusted: &TrustList,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, rustls::Error> {
        let own = Arc::new(CertifiedKey::new(
            vec![key.public_key().der().to_vec().into()],
            signer,
        ));
        let verifier = Arc::new(Pinned {
            keys: trusted.clone(),
            algorithms: provider.signature_verification_algorithms,
        });
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                own.clone(),
            )));
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
        (client.alpn_protocols, server.alpn_protocols) = (vec![ALPN.into()], vec![ALPN.into()]);
        // Use an IP address as the placeholder server name, because rustls does not send an IP
        // address as SNI.
        let security = Security::client(client, Ipv4Addr::UNSPECIFIED.into()).and_server(server);
        Ok(Security {
            client_pinned: Some(verifier.clone()),
            server_pinned: Some(verifier),
            ..security
        })
    }

    /// Connects with your own rustls configuration, to a server that has a certificate for `name`.
    ///
    /// Resumption and early data are turned off.
    pub fn client(config: ClientConfig, name: ServerName<'static>) -> Self {
        Security::connecting(config, Some(name))
    }

    /// Like [`Security::client`], for the `Connector` of a hyper or tonic client. Each server needs
    /// a certificate for the host of its URI, and the connector accepts `https` URIs.
    ///
    /// A connect without a `Connector` fails, because it has no name to verify.
    pub fn client_per_host(config: ClientConfig) -> Self {
        Security::connecting(config, None)
    }

    fn connecting(mut config: ClientConfig, name: Option<ServerName<'static>>) -> Self {
        (config.resumption, config.enable_early_data) = (Resumption::disabled(), false);
        Security {
            client: Some((Arc::new(config), name)),
            server: None,
            preferred_server: None,
            client_pinned: None,
            server_pinned: None,
            key_life_log2: KEY_LIFE_LOG2,
        }
    }

    /// Listens with your own rustls configuration, which decides whether clients need certificates.
    ///
    /// Resumption and early data are turned off.
    pub fn server(config: ServerConfig) -> Self {
        let none = Security {
            client: None,
            server: None,
            preferred_server: None,
            client_pinned: None,
            server_pinned: None,
            key_life_log2: KEY_LIFE_LOG2,
        };
        none.and_server(config)
    }

    /// Adds a configuration for listening, for an endpoint that both connects and listens.
    ///
    /// Resumption and early data are turned off.
    #[must_use]
    pub fn and_server(mut self, mut config: ServerConfig) -> Self {
        (config.send_tls13_tickets, config.max_early_data_size) = (0, 0);
        // Replace the ticketer and the session store. Otherwise rustls would accept tickets that
        // another service issued through them, and skip the client verifier.
        config.ticketer = Arc::new(NoTickets);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        (self.server, self.server_pinned) = (Some(Arc::new(config)), None);
        self.preferred_server = None;
        self
    }

    /// Sets how many packets this side sends before it updates its key. The number is rounded up to
    /// a power of two between 64 and 2^22. The default is 2^22.
    ///
    /// If the number is below 2^20, an update also waits until the peer has acknowledged a packet
    /// sent with the current key (RFC 9001 s6.1). A key then lasts at least one round trip, and at
    /// most 2^20 packets.
    ///
    /// An update limits the use of each key, but does not erase it, because rustls keeps the
    /// secrets of both directions together. A stream recovers from up to 2^25 lost packets in a
    /// row, or from 2^23 with short-lived keys.
    #[must_use]
    pub fn with_packets_per_key(mut self, packets: u32) -> Self {
        let packets = packets.clamp(64, 1 << KEY_LIFE_LOG2).next_power_of_two();
        self.key_life_log2 = u8::try_from(packets.ilog2()).unwrap_or(KEY_LIFE_LOG2);
        self
    }
}

impl Provider for Security {
    fn start(&self, side: Side, parameters: Vec<u8>) -> Result<Box<dyn Session>, SecureError> {
        let version = quic::Version::V1;
        let preferred = self
            .preferred_server
            .clone()
            .filter(|_| side == Side::Server)
            .and_then(|config| {
                let server = quic::ServerConnection::new(config, version, parameters.clone());
                Some(Box::new(Preferred {
                    server: server.ok()?.into(),
                    hello: Vec::new(),
                }))
            });
        let connection = match (side, self.client.clone(), self.server.clone()) {
            (Side::Client, Some((config, name)), _) => {
                let why = "no server name to verify: `client_per_host` needs a `Connector`";
                let name = name.ok_or_else(|| SecureError::Failed(why.into()))?;
                quic::ClientConnection::new(config, version, name, parameters).map(Into::into)
            }
            (Side::Server, _, Some(config)) => {
                quic::ServerConnection::new(config, version, parameters).map(Into::into)
            }
            (Side::Client, ..) => {
                return Err(SecureError::Failed("no client configuration".into()));
            }
            (Side::Server, ..) => {
                return Err(SecureError::Failed("no server configuration".into()));
            }
        };
        let connection =
            connection.map_err(|error| SecureError::Failed(error.to_string().into()))?;
        let pinned = match side {
            Side::Client => self.client_pinned.clone(),
            Side::Server => self.server_pinned.clone(),
        };
        Ok(Box::new(Tls {
            connection,
            preferred,
            pinned,
        }))
    }

    fn key_life_log2(&self) -> u8 {
        self.key_life_log2
    }

    fn for_host(&self, host: &str) -> Result<Option<Box<dyn Provider>>, SecureError> {
        let Some((config, None)) = &self.client else {
            return Ok(None);
        };
        let invalid = |_| SecureError::Failed(format!("{host:?} is not a server name").into());
        let name = ServerName::try_from(host).map_err(invalid)?.to_owned();
        Ok(Some(Box::new(Security {
            client: Some((config.clone(), Some(name))),
            ..self.clone()
        })))
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

/// Neither issues nor redeems session tickets.
#[derive(Debug)]
struct NoTickets;

impl ProducesTickets for NoTickets {
    fn enabled(&self) -> bool {
        false
    }

    fn lifetime(&self) -> u32 {
        0
    }

    fn encrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn decrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}
