//! The `--pool` flag.

use aqueduct::Config;

#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Pool {
    /// Declare that this server is one of several behind a UDP balancer
    ///
    /// Give it to every server of the pool. A client whose flow the balancer moves to another server
    /// then searches for its own. Without the flag, it takes that for a restart, and its connections fail.
    #[arg(long)]
    pool: bool,
}

impl Pool {
    pub(crate) fn apply(self, config: Config) -> Config {
        config.with_pool(self.pool)
    }
}
