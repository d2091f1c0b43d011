//! Builds the benchmark programs, and finds the other programs that they need.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::Outcome;

/// Each program of another project, and its Debian package.
const TOOLS: [(&str, &str); 10] = [
    ("etcd", "etcd-server"),
    ("ip", "iproute2"),
    ("iperf3", "iperf3"),
    ("jq", "jq"),
    ("kcptun-server", "kcptun"),
    ("nft", "nftables"),
    ("redis-server", "redis-server"),
    ("rsync", "rsync"),
    ("sshd", "openssh-server"),
    ("valgrind", "valgrind"),
];

const BUILDS: [&str; 4] = [
    "build --release --workspace --manifest-path benches/measure/Cargo.toml",
    "build --release --manifest-path benches/linkem/Cargo.toml",
    "build --release --bin aqueduct --example sim_trace",
    "bench --no-run --bench instructions --bench overload --bench chain_versus_raft",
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
    pub(crate) fn build() -> Outcome<Programs> {
        let path = env::var_os("PATH").unwrap_or_default();
        let exists = |name| env::split_paths(&path).any(|directory| directory.join(name).is_file());
        let missing = TOOLS.iter().filter(|(name, _)| !exists(name));
        let packages: Vec<_> = missing.map(|(_, package)| *package).collect();
        if !packages.is_empty() {
            return Err(format!("install these packages first: {}", packages.join(" ")).into());
        }
        let mut artifacts = Vec::new();
        for arguments in BUILDS {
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
