//! What only aqueduct's own crates use. It may change in any release.

use crate::config::Config;
use crate::error::SecureError;
pub use crate::log::{Event as LogEvent, Sink as LogSink, defer, set_sink as set_log_sink};

/// Returns a copy of `config` that verifies `host`, or `None` if it does not verify hosts.
///
/// # Errors
/// Fails if no certificate can be valid for `host`.
pub fn config_for_host(config: &Config, host: &str) -> Result<Option<Config>, SecureError> {
    let Some(security) = &config.security else {
        return Ok(None);
    };
    let provider = security.for_host(host)?;
    Ok(provider.map(|it| config.clone().with_provider(it)))
}

/// Makes the sender take only the general paths, so that tests can compare the fast ones.
#[must_use]
pub fn without_fast_paths(mut config: Config) -> Config {
    config.fast_paths = false;
    config
}
