//! Builds the benchmark programs, and finds the other programs that they need.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::Outcome;

/// Each program of another project, and its Debian package.
pub(crate) const TOOLS: &[(&str, &str)] = &[
    ("etcd", "etcd-server"),
    ("ip", "iproute2"),
    ("iperf3", "iperf3"),
    ("jq", "jq"),
    ("kcptun-server", "kcptun"),
    ("mosh", "mosh"),
    ("nft", "nftables"),
    ("perf", "linux-perf"),
    ("pg_createcluster", "postgresql"),
    ("python3", "python3"),
    ("redis-server", "redis-server"),
    ("rsync", "rsync"),
    ("ssh-keygen", "openssh-client"),
    ("sshd", "openssh-server"),
    ("valgrind", "valgrind"),
];

const COMPARISON: &str = "build --release --manifest-path benches/compare/Cargo.toml --bin";
const LINKEM: &str = "build --release --manifest-path benches/linkem/Cargo.toml --bin";

/// Each program of this project, and the arguments before its name with which cargo builds it.
pub(crate) const BUILDS: &[(&str, &str)] = &[
    ("aqueduct", "build --release -p aqueduct-cli --bin"),
    (
        "chain_versus_raft",
        "bench -p aqueduct-clusters --no-run --bench",
    ),
    ("fleet", COMPARISON),
    ("instructions", "bench --no-run --bench"),
    ("kv_versus_etcd", COMPARISON),
    ("linkem", LINKEM),
    ("path", COMPARISON),
    ("peers", COMPARISON),
    ("sim_trace", "build --release --example"),
];

/// A line of cargo's output that reports a built program.
#[derive(Deserialize)]
struct Artifact {
    target: Target,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

pub(crate) struct Programs(Vec<Artifact>);

impl Programs {
    /// Builds the `needed` programs of this project, after checking that the others are installed.
    pub(crate) fn build(needed: &[&str]) -> Outcome<Programs> {
        let path = env::var_os("PATH").unwrap_or_default();
        let exists = |name| env::split_paths(&path).any(|directory| directory.join(name).is_file());
        let missing = TOOLS
            .iter()
            .filter(|(name, _)| needed.contains(name) && !exists(name));
        let packages: Vec<_> = missing.map(|(_, package)| *package).collect();
        if !packages.is_empty() {
            return Err(format!("install these packages first: {}", packages.join(" ")).into());
        }
        let mut artifacts = Vec::new();
        for (name, arguments) in BUILDS.iter().filter(|(name, _)| needed.contains(name)) {
            let arguments = format!("{arguments} {name}");
            let output = cargo()
                .args(arguments.split(' '))
                .args(["--locked", "--message-format=json-render-diagnostics"])
                .stderr(Stdio::inherit())
                .output()?;
            if !output.status.success() {
                return Err(format!("`cargo {arguments}` failed").into());
            }
            let lines = String::from_utf8(output.stdout)?;
            artifacts.extend(lines.lines().flat_map(serde_json::from_str::<Artifact>));
        }
        Ok(Programs(artifacts))
    }

    pub(crate) fn path(&self, name: &str) -> Outcome<&PathBuf> {
        let found = self.0.iter().find(|artifact| artifact.target.name == name);
        Ok(&found.ok_or(format!("cargo built no {name}"))?.executable)
    }

    pub(crate) fn command(&self, name: &str) -> Outcome<Command> {
        self.path(name).map(Command::new)
    }
}

/// Returns a cargo command without the variables that `cargo run` has set. They would make ring's
/// build script run again, and with it the compiler.
fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}
