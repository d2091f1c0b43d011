//! The clock of a replica's lease.

use aqueduct_net::system_clock;
use aqueduct_proto::time::Time;
use aqueduct_rpc::internal::TaskClock;

/// The later of two clocks: the boot clock, which continues while the host is suspended, and
/// tokio's, which a test can advance.
pub(super) struct Clock {
    tasks: TaskClock,
    boot: fn() -> Time,
    origin: Time,
}

impl Clock {
    pub(super) fn start() -> Self {
        Clock::with(system_clock::boot)
    }

    fn with(boot: fn() -> Time) -> Self {
        Clock {
            origin: boot(),
            tasks: TaskClock::start(),
            boot,
        }
    }

    pub(super) fn now(&self) -> Time {
        let since_origin = (self.boot)() - self.origin;
        self.tasks.now().max(Time::ZERO + since_origin)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clock_counts_both_suspend_and_virtual_time() {
        static UPTIME: AtomicU64 = AtomicU64::new(100);
        let clock =
            Clock::with(|| Time::ZERO + Duration::from_secs(UPTIME.load(Ordering::Relaxed)));
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(clock.now() - Time::ZERO, Duration::from_secs(5));
        UPTIME.store(160, Ordering::Relaxed);
        assert_eq!(clock.now() - Time::ZERO, Duration::from_secs(60));
    }
}
