//! The flags that `aqueduct ssh` adds to those of ssh, which has no long ones.

use std::fmt::Display;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Error};
use crate::outage::Outage;

#[derive(clap::Args, Serialize, Deserialize)]
#[command(mut_arg("outage_time", |it| it.help(
    "How long the connection survives while a host is asleep or unreachable, such as 10m or 24h"
)))]
pub(super) struct Flags {
    /// The UDP ports of the remote host, of which each connection takes one
    #[arg(long, value_name = "FIRST[-LAST]", default_value = "60001-60999", value_parser = ports)]
    pub(super) ports: RangeInclusive<u16>,
    /// The path of this command on the remote host
    #[arg(long, value_name = "PATH", default_value = "aqueduct")]
    pub(super) remote_path: String,
    /// Fail if aqueduct cannot be used, instead of continuing as plain ssh
    #[arg(long)]
    pub(super) no_fallback: bool,
    #[command(flatten)]
    pub(super) outage: Outage,
}

impl Flags {
    /// Returns the line that announces plain ssh, or an error if that is not allowed.
    pub(super) fn fall_back(&self, why: impl Display) -> Result<String, Error> {
        match self.no_fallback {
            true => Err(Error::new(Code::Connect, why)),
            false => Ok(format!("aqueduct: using plain ssh: {why}")),
        }
    }
}

fn ports(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match [first, last].map(|it| it.trim().parse::<NonZeroU16>()) {
        [Ok(first), Ok(last)] if first <= last => Ok(first.get()..=last.get()),
        _ => Err("expected a port or a range, such as 60001-60999"),
    }
}
