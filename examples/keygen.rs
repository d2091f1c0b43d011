//! Creates a key pair for secure mode: `cargo run --features secure --example keygen -- FILE`.

use std::path::PathBuf;
use std::process::ExitCode;

use aqueduct::secure::{KeyError, PrivateKey};
use clap::Parser;

/// Write a new Ed25519 private key to FILE, and its public key to FILE.pub
#[derive(Parser)]
struct Arguments {
    /// One or more files, none of which may exist
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

fn main() -> ExitCode {
    let create = |file: &PathBuf| {
        PrivateKey::generate()?.save(file)?;
        eprintln!("wrote {0} and {0}.pub", file.display());
        Ok::<(), KeyError>(())
    };
    match Arguments::parse().files.iter().try_for_each(create) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
