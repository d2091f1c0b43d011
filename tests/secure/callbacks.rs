//! A panic in one of the application's TLS callbacks ends only its own handshake.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use aqueduct_secure::rustls::client::ResolvesClientCert;
use aqueduct_secure::rustls::pki_types::UnixTime;
use aqueduct_secure::rustls::server::{ClientHello, ResolvesServerCert};
use aqueduct_secure::rustls::sign::{CertifiedKey, Signer, SigningKey};
use aqueduct_secure::rustls::time_provider::TimeProvider;
use aqueduct_secure::rustls::{SignatureAlgorithm, SignatureScheme};

use crate::secure::authority::{
    Authority, NAME, VALID, assert_carries_data, first_error, listen, open, toward,
};

/// A resolver, a signing key, and the clock for verifying certificates.
#[derive(Clone, Debug)]
struct Callbacks {
    own: CertifiedKey,
    /// The number of calls that succeed before every call panics.
    calls_left: Arc<AtomicUsize>,
}

impl Callbacks {
    fn call(&self) {
        let counted = (self.calls_left).try_update(SeqCst, SeqCst, |it| it.checked_sub(1));
        assert!(counted.is_ok(), "two\nlines{}", "!".repeat(1_000));
    }

    fn certified(&self) -> Option<Arc<CertifiedKey>> {
        self.call();
        Some(CertifiedKey::new(self.own.cert.clone(), Arc::new(self.clone())).into())
    }
}

impl ResolvesServerCert for Callbacks {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }
}

impl ResolvesClientCert for Callbacks {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certified()
    }

    fn has_certs(&self) -> bool {
        self.certified().is_some()
    }
}

impl SigningKey for Callbacks {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.call();
        self.own.key.choose_scheme(offered)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.own.key.algorithm()
    }
}

impl TimeProvider for Callbacks {
    fn current_time(&self) -> Option<UnixTime> {
        self.call();
        Some(UnixTime::now())
    }
}

#[test]
fn a_panic_in_any_callback_ends_only_its_handshake() {
    let (authority, calls_left) = (
        Authority::new("ours"),
        Arc::new(AtomicUsize::new(usize::MAX)),
    );
    let callbacks = Arc::new(Callbacks {
        own: authority.issue(VALID),
        calls_left: calls_left.clone(),
    });
    let mut server = authority.server(authority.issue(VALID));
    (server.cert_resolver, server.time_provider) = (callbacks.clone(), callbacks.clone());
    let mut client = authority.client(None);
    (client.client_auth_cert_resolver, client.time_provider) = (callbacks.clone(), callbacks);
    let (listener, client) = (listen(server), toward(NAME, client));

    let mut older = open(&listener, &client);
    let calls = usize::MAX - calls_left.load(SeqCst);
    assert!(calls >= 7, "{calls} calls");
    for (call, is_fast) in (0..calls).flat_map(|it| [(it, false), (it, true)]) {
        calls_left.store(call, SeqCst);
        let error = first_error(&listener, &client.clone().with_fast_handshake(is_fast));
        let text = error.to_string();
        println!("call {call}: {text}");
        assert!(text.contains(r#"panicked: "two\nlines"#) || text.contains("alert 80"));
        assert!(text.len() < 400);
        calls_left.store(usize::MAX, SeqCst);
        assert_carries_data(&mut older);
        assert_carries_data(&mut open(&listener, &client));
    }
}
