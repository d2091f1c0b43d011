//! The machine that a benchmark runs on.

use std::{fs, io};

/// Describes the CPUs and the Linux kernel.
pub fn describe() -> io::Result<String> {
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("unknown model", |it| {
        it.trim_start_matches([' ', '\t', ':'])
    });
    let kind = if cpus.contains(" hypervisor") {
        "virtual CPUs"
    } else {
        "CPUs"
    };
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let linux = release.split(['-', '\n']).next().unwrap_or_default();
    let count = std::thread::available_parallelism()?;
    Ok(format!("{count} {kind} ({model}), Linux {linux}"))
}
