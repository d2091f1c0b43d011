//! Secure mode: a TLS 1.3 handshake by rustls, and then an AEAD on every packet.
//!
//! Each side passes a [`Security`] to `Config::with_security`. The stream types stay the same.
//! `docs/SECURITY.md` has the threat model.
//!
//! Applications use this API as `aqueduct::secure`, with the feature `secure`.
//! `aqueduct::secure::rustls` is the version of [rustls](https://docs.rs/rustls/0.23) that
//! [`Security::client`] and [`Security::server`] take.
//!
//! ```
//! # mod aqueduct { pub use {aqueduct_net::*, aqueduct_proto::*, aqueduct_secure as secure}; }
//! use aqueduct::secure::{PrivateKey, Security};
//! use aqueduct::{Config, Listener, Stream};
//!
//! // A program would call `Security::from_files("server.key", "clients.pub")`.
//! let (server, client) = (PrivateKey::generate()?, PrivateKey::generate()?);
//!
//! let config = Config::new().with_security(Security::new(&server, [client.public_key()]));
//! let listener = Listener::bind_with("127.0.0.1:0", &config)?;
//!
//! let config = Config::new().with_security(Security::new(&client, [server.public_key()]));
//! let _stream = Stream::connect_with(listener.local_addr()?, &config)?;
//!
//! let (accepted, _) = listener.accept()?;
//! assert_eq!(accepted.peer_key(), Some(client.public_key()));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Certificates
//!
//! For X.509 certificates, pass your own rustls configuration to [`Security::client`] or
//! [`Security::server`]:
//!
//! ```no_run
//! # mod aqueduct { pub use {aqueduct_net::*, aqueduct_proto::*, aqueduct_secure as secure}; }
//! use aqueduct::secure::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
//! use aqueduct::secure::rustls::{ClientConfig, RootCertStore, ServerConfig};
//! use aqueduct::secure::{Security, default_provider};
//! use aqueduct::{Config, Listener, Stream};
//!
//! let chain = CertificateDer::pem_file_iter("server.pem")?.collect::<Result<Vec<_>, _>>()?;
//! let tls = ServerConfig::builder_with_provider(default_provider())
//!     .with_safe_default_protocol_versions()?
//!     .with_no_client_auth() // accepts every client
//!     .with_single_cert(chain, PrivateKeyDer::from_pem_file("server.key")?)?;
//! let config = Config::new().with_security(Security::server(tls));
//! let listener = Listener::bind_with("127.0.0.1:7000", &config)?;
//!
//! let mut roots = RootCertStore::empty();
//! roots.add(CertificateDer::from_pem_file("ca.pem")?)?;
//! let tls = ClientConfig::builder_with_provider(default_provider())
//!     .with_safe_default_protocol_versions()?
//!     .with_root_certificates(roots)
//!     .with_no_client_auth();
//! let config = Config::new().with_security(Security::client(tls, "localhost".try_into()?));
//! let stream = Stream::connect_with(listener.local_addr()?, &config)?;
//! println!("the server is {:?}", stream.peer_key());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Set ALPN names on both sides or on neither. A handshake fails if only one side has them, because
//! rustls applies the rule of QUIC. To rotate a certificate without a restart, give rustls a
//! resolver whose certificate you can replace.
//!
//! # Callbacks
//!
//! The certificate resolvers, verifiers and signers of your configuration run in the event loop.
//! **They must not block**, because every connection of that loop waits for them, and they must not
//! call aqueduct's streams or endpoints.
//!
//! A panic in one of them ends only that handshake, unless the program is built with
//! `panic = "abort"`. It is logged as a warning with the target `aqueduct::secure`, and the peer
//! gets the alert `internal_error`.
//!
//! # Algorithms
//!
//! The default provider prefers AES-128-GCM, and also offers AES-256-GCM and ChaCha20-Poly1305. The
//! client's order decides. A provider that you pass to [`Security::with_provider`] keeps its own
//! order.
//!
//! A client with pinned keys and the default provider exchanges keys with X25519. A server that
//! lacks X25519 asks for another group, which costs one more round trip. If the client has its own
//! provider or rustls configuration, rustls chooses P-384 whenever both sides list it, which is
//! several times slower. Such a client connects fastest if it lists only X25519.
//!
//! # Refused packets and clients
//!
//! Forged and replayed packets are dropped. `Info::packets_duplicate` counts those that look like a
//! replay or a late handshake packet, and `Info::packets_rejected` the others.
//!
//! A server logs each client that it refuses, as a `tracing` event at the info level with the
//! target `aqueduct::secure`. The event has the field `peer` only if that address is validated.

mod file;
mod groups;
mod key_list;
mod openssh;
mod pinning;
mod private_key;
mod security;
mod session;
mod trust;

pub use aqueduct_proto::crypto::{PeerKey, TlsInfo};
pub use aqueduct_proto::error::SecureError;
pub use file::KeyError;
pub use key_list::{
    KeyList, parse_public_keys, parse_server_keys, read_public_keys, read_server_keys,
    read_server_keys_of,
};
pub use private_key::{PrivateKey, default_provider};
pub use security::Security;
pub use trust::TrustList;

// A re-export would put all of rustls into the reference of `aqueduct`, because rustdoc ignores its
// attributes in another crate.
#[doc(hidden)]
pub mod rustls {
    pub use ::rustls::*;
}
