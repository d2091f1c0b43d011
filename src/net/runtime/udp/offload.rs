//! Disables GSO temporarily for destinations whose path rejects it.
//!
//! `AQUEDUCT_OFFLOAD=off` disables it for all destinations, for devices that accept batches but
//! corrupt them.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aqueduct_proto::time::Time;

use super::UdpIo;
use crate::runtime::sys::lock;

/// How long datagrams are sent individually after a path has rejected a GSO batch.
pub(super) const OFFLOAD_PAUSE: Duration = Duration::from_secs(60);
/// The most destinations for which GSO can be disabled at a time. Beyond this, the oldest gets GSO
/// again.
pub(super) const OFFLOAD_PATHS_MAX: usize = 64;

/// Whether the environment disables GSO.
static IS_OFF: LazyLock<bool> =
    LazyLock::new(|| match std::env::var("AQUEDUCT_OFFLOAD").as_deref() {
        Ok("off") => true,
        Ok("on") | Err(_) => false,
        Ok(name) => {
            let name = name.to_owned();
            aqueduct_proto::log!(WARN, name, "ignoring AQUEDUCT_OFFLOAD: expected on or off");
            false
        }
    });

impl<W> UdpIo<W> {
    /// Whether GSO is currently disabled for this destination.
    pub(super) fn is_paused(&self, now: Time, ip: IpAddr) -> bool {
        if *IS_OFF {
            return true;
        }
        if !self.has_pauses.load(Ordering::Relaxed) {
            return false;
        }
        let mut paths = lock(&self.without_offload);
        while paths.front().is_some_and(|(_, until)| *until <= now) {
            paths.pop_front();
        }
        self.has_pauses.store(!paths.is_empty(), Ordering::Relaxed);
        paths.iter().any(|(path, _)| *path == ip)
    }

    /// Disables GSO for this destination for [`OFFLOAD_PAUSE`].
    pub(super) fn pause_offload(&self, now: Time, ip: IpAddr) {
        aqueduct_proto::log!(INFO, %ip, "this path refuses offloaded batches; sending datagram by datagram");
        let mut paths = lock(&self.without_offload);
        if paths.len() == OFFLOAD_PATHS_MAX {
            paths.pop_front();
        }
        paths.push_back((ip, now + OFFLOAD_PAUSE));
        self.has_pauses.store(true, Ordering::Relaxed);
    }
}
