//! The names and usual causes of TLS alerts (RFC 8446 s6).

use std::fmt;

/// The number of a TLS alert from the peer (RFC 8446 s6). It is displayed with its name and usual
/// cause, where they are known.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TlsAlert(pub u8);

/// Prints the name too, because users see this form after `unwrap` or when `main` fails.
impl fmt::Debug for TlsAlert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for TlsAlert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        name(self.0).map_or(Ok(()), |name| write!(f, " ({name})"))?;
        cause(self.0).map_or(Ok(()), |cause| write!(f, ": {cause}"))
    }
}

fn name(alert: u8) -> Option<&'static str> {
    Some(match alert {
        0 => "close_notify",
        10 => "unexpected_message",
        20 => "bad_record_mac",
        22 => "record_overflow",
        40 => "handshake_failure",
        42 => "bad_certificate",
        43 => "unsupported_certificate",
        44 => "certificate_revoked",
        45 => "certificate_expired",
        46 => "certificate_unknown",
        47 => "illegal_parameter",
        48 => "unknown_ca",
        49 => "access_denied",
        50 => "decode_error",
        51 => "decrypt_error",
        70 => "protocol_version",
        71 => "insufficient_security",
        80 => "internal_error",
        86 => "inappropriate_fallback",
        90 => "user_canceled",
        109 => "missing_extension",
        110 => "unsupported_extension",
        112 => "unrecognized_name",
        113 => "bad_certificate_status_response",
        115 => "unknown_psk_identity",
        116 => "certificate_required",
        120 => "no_application_protocol",
        _ => return None,
    })
}

fn cause(alert: u8) -> Option<&'static str> {
    Some(match alert {
        40 => "no common cipher, group or signature scheme",
        42 => "it finds this side's certificate invalid",
        43 => "this side's certificate has the wrong type or purpose",
        44 => "this side's certificate is revoked",
        45 => "this side's certificate has expired or is not yet valid",
        46 => "the peer does not allow this side's key",
        48 => "it does not trust the issuer of this side's certificate",
        49 => "it has no certificate for the server name, or does not allow this side",
        51 => "a signature is invalid, or the handshake was modified in transit",
        112 => "it does not know the server name",
        116 => "it requires a client certificate",
        120 => "the two sides have no ALPN name in common",
        _ => return None,
    })
}
