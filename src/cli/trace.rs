//! The `--trace` flag, which every command that uses the network has.

use std::path::PathBuf;
use std::sync::OnceLock;

use aqueduct::Config;
use clap::{Arg, ArgMatches};

use crate::error::{Code, Error};

const ID: &str = "trace_directory";

static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

pub(crate) fn flag() -> Arg {
    Arg::new(ID)
        .long("trace")
        .value_name("DIR")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Record each connection in a file in DIR, for `aqueduct plot`")
}

/// Applies the flag of the chosen subcommand. Fails unless files can be created in its directory.
pub(crate) fn start(matches: &ArgMatches) -> Result<(), Error> {
    let mut levels = std::iter::successors(Some(matches), |it| Some(it.subcommand()?.1));
    let Some(path) = levels.find_map(|it| it.try_get_one::<PathBuf>(ID).ok()?) else {
        return Ok(());
    };
    let checked = std::fs::create_dir_all(path).and_then(|()| tempfile::tempfile_in(path));
    checked.map_err(|error| {
        let text = format!("cannot write traces to {}: {error}", path.display());
        Error::new(Code::Usage, text)
    })?;
    DIRECTORY.get_or_init(|| path.clone());
    Ok(())
}

/// Returns the configuration from which every command starts.
pub(crate) fn config() -> Config {
    match DIRECTORY.get() {
        Some(path) => Config::new().with_trace_dir(path),
        None => Config::new(),
    }
}
