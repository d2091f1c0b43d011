//! Tests that errors report correctly whether the call may have been executed.

use serde::ser::Error as _;
use serde::{Serialize, Serializer};

use super::*;

/// A value whose serialization fails.
#[derive(serde::Deserialize)]
struct Unserializable;

impl Serialize for Unserializable {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(S::Error::custom("no such thing on the wire"))
    }
}

/// Decodes a request and encodes a response, as a typical handler does.
fn handler(codec: &impl Codec, body: &[u8]) -> Result<Bytes, Status> {
    let _: u32 = codec.decode(body).map_err(CodecError::refuse)?;
    // A real handler would have its side effect here.
    Ok(codec.encode(&Unserializable)?)
}

#[test]
fn response_encoding_error_reports_possible_execution() {
    let maybe_executed = |status: Status| RpcError::Remote(status).maybe_executed();
    let written = Json.encode(&7).expect("a number");
    let status = handler(&Json, &written).expect_err("encoding fails");
    assert!(status.text.contains("no such thing"), "{status}");
    assert!(maybe_executed(status));
    let status = handler(&Json, b"seven").expect_err("decoding fails");
    assert!(!maybe_executed(status));

    let written = Postcard.encode(&7_u32).expect("a number");
    assert!(maybe_executed(
        handler(&Postcard, &written).expect_err("encoding fails")
    ));
    assert!(!maybe_executed(
        handler(&Postcard, b"").expect_err("decoding fails")
    ));
    // A decoding error later in a handler does not rule out earlier side effects.
    let later = Json.decode::<u32>(b"seven").expect_err("decoding fails");
    assert!(maybe_executed(later.into()));
    // If the caller cannot encode its request, nothing is sent.
    let error = Json.encode(&Unserializable).expect_err("unwritable");
    assert!(!RpcError::from(error).maybe_executed());
}

/// Writing fails after one call is sent and before another is. The first call must still get its
/// response.
#[test]
fn write_error_fails_only_calls_not_yet_transmitted() {
    let mut pair = Pair::open();
    let sent = pair.call("question".into());
    pair.run();
    let unsent = pair.call("further question".into());
    pair.client.handle_unwritable("cut off");
    let not_sent = RpcError::NotSent("cut off".into());
    let failed = Event::Failed {
        id: unsent,
        error: not_sent.clone(),
    };
    assert_eq!(pair.client.poll_event(), Some(failed));
    assert_eq!(pair.client.may_send(), Err(not_sent));

    pair.server.respond(sent, Ext::default(), "answer".into());
    while let Some(frame) = pair.server.poll_output() {
        pair.client.handle_bytes(pair.now, &frame);
    }
    let response = pair.client.poll_event();
    assert!(
        matches!(response, Some(Event::Response { id, .. }) if id == sent),
        "{response:?}"
    );
    pair.client
        .handle_lost("the peer has closed the connection");
    let closed = Event::Closed(RpcError::NotSent("cut off".into()));
    assert_eq!(pair.client.poll_event(), Some(closed));
}

/// The retry was refused, but the original call may be running or may have run.
#[test]
fn refused_duplicate_call_reports_that_original_may_have_run() {
    for code in [code::IN_PROGRESS, code::STALE, code::SESSION_EXPIRED] {
        let error = RpcError::Remote(Status::refused(code, "as you know"));
        assert!(error.maybe_executed() && !error.is_retry_safe(), "{error}");
    }
    for code in [code::OVERLOADED, code::UNKNOWN_METHOD, code::MALFORMED, 300] {
        assert!(!RpcError::Remote(Status::refused(code, "")).maybe_executed());
        assert!(RpcError::Remote(Status::new(code, "")).maybe_executed());
    }
}
