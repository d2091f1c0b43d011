//! The `--outage` flag, and the timeouts that follow from it.

use std::time::Duration;

use aqueduct::{Config, Keepalive};

use crate::units::parse_duration;

#[derive(clap::Args, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct Outage {
    /// How long a connection survives while its peer is asleep or unreachable, such as 90s, 10m or
    /// 24h. Give it to both sides. The connection fails up to twice as late, but at most 40s later
    ///
    /// The time can be from 1s to 720h. A server cannot tell a killed client from a sleeping one
    /// whose NAT rejects packets, so it keeps the connection for the whole time, unless another
    /// client needs its place or a tunnel client starts again.
    ///
    /// What a tunnel has received from a peer that has died waits this long for a program that
    /// takes none of it.
    #[arg(long = "outage", value_name = "TIME", default_value = "1h", value_parser = parse)]
    outage_time: Duration,
}

impl Outage {
    pub(crate) const HOUR: Outage = Outage {
        outage_time: Duration::from_secs(3_600),
    };
    pub(crate) const DAY: Outage = Outage {
        outage_time: Duration::from_secs(24 * 3_600),
    };

    pub(crate) fn parse(text: &str) -> Result<Outage, String> {
        parse(text).map(|outage_time| Outage { outage_time })
    }

    #[cfg(unix)]
    pub(crate) fn time(self) -> Duration {
        self.outage_time
    }

    /// Returns the flag that gives another process the same time.
    pub(crate) fn flag(self) -> String {
        format!("--outage={}s", self.outage_time.as_secs())
    }

    /// Returns the settings of a client that probes after at most `idle`, and then at most
    /// `interval` apart. The probes also detect that a path has recovered.
    pub(crate) fn client(self, config: Config, idle: Duration, interval: Duration) -> Config {
        let time = self.outage_time;
        let (idle, interval) = (idle.min(time / 4), interval.min(time / 4));
        // The last probe must leave after the outage has ended.
        let count = time.as_millis().div_ceil(interval.as_millis()) + 1;
        let keepalive = Keepalive {
            idle,
            interval,
            count: u32::try_from(count).unwrap_or(u32::MAX),
        };
        config
            .with_keepalive(Some(keepalive))
            .with_user_timeout(Some(time + idle + interval))
    }

    /// Like [`Outage::client`], but ICMP errors do not end a connection sooner, because the NAT of
    /// a sleeping client may reject the probes.
    pub(crate) fn server(self, config: Config, idle: Duration, interval: Duration) -> Config {
        let timeout = self.outage_time + idle + interval;
        self.client(config, idle, interval)
            .with_unreachable_timeout(timeout)
    }
}

fn parse(text: &str) -> Result<Duration, String> {
    let range = Duration::from_secs(1)..=Duration::from_secs(720 * 3_600);
    let time = parse_duration(text).ok().filter(|it| range.contains(it));
    time.ok_or("expected 1s to 720h with one unit, such as 90s, 10m or 24h".into())
}
