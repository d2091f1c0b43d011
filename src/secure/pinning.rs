//! Verifies a raw public key (RFC 7250) against a [`TrustList`].

use std::sync::Arc;

use aqueduct_proto::crypto::PeerKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    PeerIncompatible, SignatureScheme,
};

use crate::trust::TrustList;

#[derive(Debug)]
pub(crate) struct Pinned {
    pub(crate) keys: TrustList,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// The error for an untrusted key. It holds the start of the key's base64 encoding.
#[derive(Debug, thiserror::Error)]
#[error("its key {0} is not among the trusted keys")]
pub(crate) struct UnknownKey(String);

impl Pinned {
    pub(crate) fn check(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        /// How many bytes of a key an error shows: enough for a whole Ed25519 or P-256 key.
        const SHOWN_BYTES: usize = 96;
        if self.keys.contains(&PeerKey::from_der(key)) {
            return Ok(());
        }
        let shown = PeerKey::from_der(&key[..key.len().min(SHOWN_BYTES)]).to_string();
        Err(CertificateError::Other(OtherError(Arc::new(UnknownKey(shown)))).into())
    }
}

/// Implements the signature methods that rustls's client and server certificate verifiers share.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls13RequiredForQuic.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = key.as_ref().into();
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Pinned {
    signature_methods!();

    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Pinned {
    signature_methods!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }
}
