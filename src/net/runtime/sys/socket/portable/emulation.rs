//! Injects the socket errors of other systems, so that tests on Linux can cover them.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

/// Winsock's error for an expired TTL. Linux has no such code, so it also stands for any error that
/// this crate does not know.
const WSAENETRESET: i32 = 10_052;

/// The system to emulate.
#[derive(Debug)]
pub(in crate::runtime::sys::socket) enum Emulation {
    None,
    /// A connected socket rejects a destination address.
    MacOs,
    /// A closed port causes `ConnectionReset`, and ICMP errors about any peer interrupt receiving.
    Windows {
        receives: AtomicU32,
    },
}

impl Emulation {
    /// Reads `AQUEDUCT_EMULATE`.
    pub(super) fn from_env() -> Self {
        match std::env::var("AQUEDUCT_EMULATE").as_deref() {
            Err(_) => Emulation::None,
            Ok("macos") => Emulation::MacOs,
            Ok("windows") => Emulation::Windows {
                receives: AtomicU32::new(0),
            },
            Ok(other) => panic!("AQUEDUCT_EMULATE must be macos or windows, not {other:?}"),
        }
    }

    /// Fails if the system would reject a send with a destination address.
    pub(super) fn send_to(&self, is_connected: bool) -> io::Result<()> {
        match self {
            Emulation::MacOs if is_connected => Err(io::Error::from_raw_os_error(super::EISCONN)),
            _ => Ok(()),
        }
    }

    /// Calls `receive`, or returns an injected error instead.
    pub(super) fn receive<T>(
        &self,
        is_connected: bool,
        receive: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let Emulation::Windows { receives } = self else {
            return receive();
        };
        match receives.fetch_add(1, Ordering::Relaxed) % 16 {
            0 => Err(io::Error::from_raw_os_error(WSAENETRESET)),
            8 if !is_connected => Err(io::ErrorKind::ConnectionReset.into()),
            _ => receive().map_err(|error| match error.kind() {
                io::ErrorKind::ConnectionRefused => io::ErrorKind::ConnectionReset.into(),
                _ => error,
            }),
        }
    }
}
