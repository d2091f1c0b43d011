//! The busy-polling setting.

/// Whether a blocked thread busy-polls before it sleeps.
///
/// Waking a thread can take 40 µs in a virtual machine, which dominates a short exchange. Busy
/// polling avoids that at the cost of CPU time. One wait spins for at most 50 µs, so idle
/// connections cost nothing. Only blocking calls on Linux busy-poll.
///
/// The environment variable `AQUEDUCT_BUSY_POLL` (`off`, `adaptive` or `always`) overrides this
/// setting.
///
/// ```
/// # use aqueduct_proto as aqueduct;
/// use aqueduct::config::{BusyPoll, Config};
///
/// let config = Config::new().with_busy_poll(BusyPoll::Off);
/// assert_eq!(config.busy_poll(), BusyPoll::Off);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum BusyPoll {
    /// Sleeps immediately, which uses the least CPU time.
    Off,
    /// Spins for about twice the recent response time, provided that at least a quarter of the
    /// waits end during the spin. Never spins if the machine or a quota allows only one CPU.
    ///
    /// Polling also pauses when a busy thread or a CPU quota interrupts it.
    #[default]
    Adaptive,
    /// Spins for up to 50 µs on every wait.
    Always,
}
