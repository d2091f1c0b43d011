//! The error of a refused client names the server's TLS alert, and can still be matched.

use std::io;

use aqueduct::error::SecureError::{self, Alert, NotAllowed, Tampered};
use aqueduct::{CloseReason, Config, Listener, StreamError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::secure::authority::{Authority, NAME, VALID, first_error, listen, toward};

/// A client, the name of the alert that it gets, and its error.
type Case = (Config, &'static str, SecureError);

fn refused_clients() -> (Listener, [Case; 6]) {
    let [ours, namesake, other] = ["ours", "ours", "other"].map(Authority::new);
    let with = |own| toward(NAME, ours.client(own));
    let valid = ours.client(Some(ours.issue(VALID)));
    let mut with_alpn = valid.clone();
    with_alpn.alpn_protocols = vec![b"h2".into()];
    let cases = [
        (
            with(Some(ours.issue(2_020))),
            "certificate_expired",
            NotAllowed,
        ),
        (with(None), "certificate_required", NotAllowed),
        (with(Some(other.issue(VALID))), "unknown_ca", NotAllowed),
        (with(Some(namesake.issue(VALID))), "decrypt_error", Tampered),
        (toward("other.example", valid), "access_denied", NotAllowed),
        (
            toward(NAME, with_alpn),
            "no_application_protocol",
            Alert(120),
        ),
    ];
    (listen(ours.server(ours.issue(VALID))), cases)
}

fn check(error: &io::Error, (_, name, expected): &Case) {
    println!("{error}");
    assert_eq!(error.to_string().matches(name).count(), 1, "{error}");
    assert!(format!("{error:?}").contains(name), "{error:?}");
    assert_eq!(error.kind(), expected.kind());
    let cause: &StreamError = error.get_ref().unwrap().downcast_ref().unwrap();
    assert_eq!(cause.clone().to_string(), error.to_string());
    let StreamError::Failed { reason, .. } = cause else {
        panic!("{error:?}");
    };
    assert_eq!(*reason, CloseReason::Secure(expected.clone()));
}

#[test]
fn each_refusal_by_one_server_names_its_own_alert() {
    let (listener, cases) = refused_clients();
    let errors = cases.each_ref().map(|it| first_error(&listener, &it.0));
    for (error, case) in errors.iter().zip(&cases) {
        check(error, case);
    }
}

#[tokio::test]
async fn async_calls_name_the_alert() {
    let (listener, cases) = refused_clients();
    let address = listener.local_addr().unwrap();
    for case in &cases {
        let connect = || aqueduct::tokio::Stream::connect_with(address, &case.0);
        let read = async { connect().await?.read(&mut [0]).await };
        check(&read.await.unwrap_err(), case);
        let write = async {
            let mut stream = connect().await?;
            stream.readable().await?;
            stream.write_all(b"x").await
        };
        check(&write.await.unwrap_err(), case);
    }
}
