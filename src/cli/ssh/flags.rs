//! The flags that `aqueduct ssh` adds to those of ssh, which has no long ones.

use std::fmt::Display;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, log};
use crate::outage::Outage;

pub(super) const REMOTE_PATH: &str = "aqueduct";

#[derive(clap::Args, Serialize, Deserialize)]
pub(super) struct Flags {
    /// The UDP ports of the remote host, of which each connection takes one
    #[arg(long, value_name = "FIRST[-LAST]", default_value = "60001-60999", value_parser = ports)]
    pub(super) ports: RangeInclusive<u16>,
    /// The path of this command on the remote host, if it is neither on the PATH nor in ~/.cargo/bin
    #[arg(long, value_name = "PATH", default_value = REMOTE_PATH)]
    pub(super) remote_path: String,
    /// Fail if aqueduct cannot be used, instead of continuing as plain ssh
    #[arg(long)]
    pub(super) no_fallback: bool,
    /// How long the connection survives while a host is asleep or unreachable, such as 10m. The
    /// default is 24h for a session with a terminal, and otherwise 1h
    #[arg(long, value_name = "TIME", value_parser = Outage::parse)]
    pub(super) outage: Option<Outage>,
    /// Carry standard input and output to the host's sshd, as ssh's ProxyCommand
    #[arg(long)]
    pub(super) stdio: bool,
}

impl Flags {
    /// Announces plain ssh, or returns an error with `code` if that is not allowed.
    pub(super) fn fall_back(
        &self,
        is_quiet: bool,
        code: Code,
        why: impl Display,
    ) -> Result<(), Error> {
        match (self.no_fallback, is_quiet) {
            (true, true) => return Err(Error::new(code, "")),
            (true, false) => return Err(Error::new(code, why)),
            (false, true) => {}
            (false, false) => log(format_args!("aqueduct: using plain ssh: {why}")),
        }
        Ok(())
    }
}

fn ports(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match [first, last].map(|it| it.trim().parse::<NonZeroU16>()) {
        [Ok(first), Ok(last)] if first <= last => Ok(first.get()..=last.get()),
        _ => Err("expected a port or a range, such as 60001-60999"),
    }
}
