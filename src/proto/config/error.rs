//! The error for a setting that is out of range.

use std::fmt;
use std::time::Duration;

use super::keepalive::Keepalive;

/// A configuration value that is out of range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{name} = {value} is out of range: it must be {range}")]
pub struct ConfigError {
    name: &'static str,
    value: Value,
    range: &'static str,
}

impl ConfigError {
    /// Returns the name of the setting, which is also the name of its getter.
    pub fn name(&self) -> &'static str {
        self.name
    }
}

/// A rejected value. It is not a `String`, because [`ConfigError`] is `Copy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Value {
    Number(usize),
    Time(Duration),
    Probes(Option<Keepalive>),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Number(number) => write!(f, "{number}"),
            Value::Time(time) => write!(f, "{time:?}"),
            Value::Probes(keepalive) => write!(f, "{keepalive:?}"),
        }
    }
}

/// Returns an error for the setting if `is_valid` is false.
pub(super) fn check(
    is_valid: bool,
    name: &'static str,
    value: Value,
    range: &'static str,
) -> Result<(), ConfigError> {
    is_valid
        .then_some(())
        .ok_or(ConfigError { name, value, range })
}
