//! The certificate and TLS settings that all encrypted transports in a comparison share.
//!
//! aqueduct, rustls over TCP and quinn all use ring, TLS 1.3, X25519 and AES-128-GCM. The client
//! verifies the server's certificate, and has none of its own. aqueduct never resumes a session, so
//! the others make full handshakes too.

use std::fs;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use aqueduct::Config;
use aqueduct::secure::{PrivateKey, Security, default_provider};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::X25519;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

/// The server name in the certificate.
pub const NAME: &str = "localhost";
/// The name of the file that holds the certificate in PEM format.
pub const CERTIFICATE_PEM: &str = "certificate.pem";
/// The name of the file that holds the private key in PEM format.
pub const KEY_PEM: &str = "key.pem";
/// The send and receive buffer size in bytes that is requested for a UDP socket.
pub const SOCKET_BUFFER: usize = 4 << 20;

const CERTIFICATE_DER: &str = "certificate.der";
const KEY_DER: &str = "key.der";
const PINNED_DER: &str = "pinned.der";

/// Writes a self-signed certificate and its key into `directory`, and a key for [`pinned_keys`].
///
/// # Errors
///
/// Fails if the certificate cannot be generated or written.
pub fn make_certificate(directory: &Path) -> io::Result<()> {
    let pinned = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).map_err(io::Error::other)?;
    fs::write(directory.join(PINNED_DER), pinned.serialize_der())?;
    // rcgen's default is P-384, whose signatures would take most of a handshake's time.
    let key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let parameters = rcgen::CertificateParams::new([NAME.into()]).map_err(io::Error::other)?;
    let certificate = parameters.self_signed(&key).map_err(io::Error::other)?;
    fs::write(directory.join(CERTIFICATE_DER), certificate.der())?;
    fs::write(directory.join(KEY_DER), key.serialize_der())?;
    fs::write(directory.join(CERTIFICATE_PEM), certificate.pem())?;
    fs::write(directory.join(KEY_PEM), key.serialize_pem())
}

/// Returns aqueduct's configuration with `Security::new`, in which both ends prove an Ed25519 key.
///
/// # Errors
///
/// Fails unless [`make_certificate`] has written the key into `directory`.
pub fn pinned_keys(directory: &Path) -> io::Result<Config> {
    let der = PrivateKeyDer::Pkcs8(fs::read(directory.join(PINNED_DER))?.into());
    let key = PrivateKey::from_der(der).map_err(io::Error::other)?;
    Ok(Config::new().with_security(Security::new(&key, [key.public_key()])))
}

/// The settings of both ends.
pub struct Settings {
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
    pub name: ServerName<'static>,
}

impl Settings {
    /// Uses the certificate that [`make_certificate`] wrote into `directory`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O or TLS error.
    pub fn load(directory: &Path) -> io::Result<Settings> {
        let mut settings = Settings::load_resuming(directory)?;
        Arc::make_mut(&mut settings.client).resumption = Resumption::disabled();
        Arc::make_mut(&mut settings.server).send_tls13_tickets = 0;
        Ok(settings)
    }

    /// Like [`Settings::load`], but resumes sessions, as rustls does by default.
    ///
    /// # Errors
    ///
    /// Fails on an I/O or TLS error.
    pub fn load_resuming(directory: &Path) -> io::Result<Settings> {
        let certificate = CertificateDer::from(fs::read(directory.join(CERTIFICATE_DER))?);
        let key = PrivateKeyDer::try_from(fs::read(directory.join(KEY_DER))?);
        let key = key.map_err(io::Error::other)?;
        let provider = Arc::new(CryptoProvider {
            kx_groups: vec![X25519],
            ..Arc::unwrap_or_clone(default_provider())
        });
        let configs = || -> Result<_, rustls::Error> {
            let mut roots = RootCertStore::empty();
            roots.add(certificate.clone())?;
            let client = ClientConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth();
            let server = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(vec![certificate], key)?;
            Ok((Arc::new(client), Arc::new(server)))
        };
        let (client, server) = configs().map_err(io::Error::other)?;
        let name = NAME.try_into().map_err(io::Error::other)?;
        Ok(Settings {
            client,
            server,
            name,
        })
    }

    /// Returns aqueduct's default configuration in secure mode.
    pub fn for_aqueduct(self) -> Config {
        let client = Security::client(Arc::unwrap_or_clone(self.client), self.name);
        Config::new().with_security(client.and_server(Arc::unwrap_or_clone(self.server)))
    }

    /// Returns quinn's default configurations.
    ///
    /// # Errors
    ///
    /// Fails if the provider lacks the cipher suite of QUIC's Initial packets.
    pub fn for_quinn(self) -> io::Result<(quinn::ClientConfig, quinn::ServerConfig)> {
        let client = QuicClientConfig::try_from(self.client).map_err(io::Error::other)?;
        let server = QuicServerConfig::try_from(self.server).map_err(io::Error::other)?;
        Ok((
            quinn::ClientConfig::new(Arc::new(client)),
            quinn::ServerConfig::with_crypto(Arc::new(server)),
        ))
    }
}

/// Binds a non-blocking UDP socket with buffers of [`SOCKET_BUFFER`] bytes.
///
/// # Errors
///
/// Fails if the address cannot be bound.
pub fn udp_socket(at: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(at)?;
    let options = socket2::SockRef::from(&socket);
    options.set_recv_buffer_size(SOCKET_BUFFER)?;
    options.set_send_buffer_size(SOCKET_BUFFER)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
