//! Rules about what a source file may contain.

use crate::assert_none;
use crate::source::{files, implementation};

const FILE_LINES_MAX: usize = 800;

/// Code whose output must depend only on its input: the protocol core, and the code that every
/// replica executes.
const DETERMINISTIC: &[&str] = &[
    "src/proto",
    "src/chain/history.rs",
    "src/chain/machine.rs",
    "src/chain/membership.rs",
    "src/chain/replica.rs",
    "src/chain/replica",
    "src/chain/store.rs",
    "src/chain/watchdog.rs",
    "src/kv/answer.rs",
    "src/kv/command.rs",
    "src/kv/limits.rs",
    "src/kv/session.rs",
    "src/kv/snapshot.rs",
    "src/kv/state.rs",
    "src/kv/state",
    "src/raft/types/applied.rs",
    "src/raft/node/state.rs",
    "src/raft/machine/sessions.rs",
];

/// The files of deterministic code that may use hash maps, because they seed the hasher and never
/// iterate over a map.
const HASH_MAPS: &[&str] = &[
    "src/proto/endpoint/table.rs",
    "src/proto/endpoint/time_wait.rs",
];

/// The only places where `unsafe` is allowed.
const UNSAFE: &[&str] = &[
    "benches/linkem/",
    "src/cli/tunnel/stdio.rs",
    "src/net/exit/hook.rs",
    "src/net/exit/signals.rs",
    "src/net/runtime/sys/socket/linux/mmsg.rs",
];

#[test]
fn no_file_is_longer_than_the_limit() {
    let mut sources = files("", ".rs");
    sources.retain(|source| source.text.lines().count() > FILE_LINES_MAX);
    let advice = format!("Split these files; the limit is {FILE_LINES_MAX} lines.");
    assert_none(sources.into_iter().map(|source| source.name), &advice);
}

/// Workspace lints do not apply to packages outside the workspace, so this test checks the source
/// text of all packages.
#[test]
fn no_code_is_unsafe_unfinished_or_ignored() {
    let mut found = Vec::new();
    for source in files("", ".rs") {
        let mut patterns = vec!["todo!", "unimplemented!", "dbg!"];
        // `.ci/full sweeps` runs the tests that are ignored for this reason.
        let full_tier = "#[ignore = \"runs in the full tier\"]";
        let ignored = source.find_code(&["#[ignore]"]);
        if ignored.len() > source.text.matches(full_tier).count() {
            found.extend(ignored);
        }
        if !UNSAFE.iter().any(|prefix| source.name.starts_with(prefix)) {
            patterns.push("unsafe");
        }
        found.extend(source.find_code(&patterns));
        found.extend(source.find_lines(|line| line.contains(concat!("// TO", "DO"))));
    }
    assert_none(found, "Finish this code in safe Rust, or delete it.");
}

#[test]
fn deterministic_code_has_no_randomness_threads_or_sockets() {
    let mut found = Vec::new();
    for source in DETERMINISTIC.iter().copied().flat_map(implementation) {
        let mut patterns = vec![
            "UdpSocket",
            "Mutex",
            "RwLock",
            "Condvar",
            "LazyLock",
            "RandomState",
            "thread::spawn",
            "getrandom::",
            "mio::",
            "nix::",
            "quinn_udp::",
            "socket2::",
        ];
        // No output of the core depends on where its log goes.
        if source.name != "src/proto/log.rs" {
            patterns.push("OnceLock");
        }
        if !HASH_MAPS.contains(&source.name.as_str()) {
            patterns.extend(["HashMap", "HashSet"]);
        }
        found.extend(source.find_code(&patterns));
    }
    assert_none(
        found,
        "Take seeds, time and datagrams as arguments, and use ordered maps.",
    );
}

/// A subscriber may block, panic or write to a stream, so only the log's own thread calls it.
#[test]
fn transport_calls_the_subscriber_only_through_the_log_queue() {
    let crates = ["src/proto", "src/net", "src/secure", "src/rpc"];
    let sources = crates.into_iter().flat_map(implementation);
    let exempt = ["src/proto/log.rs", "src/net/log.rs"];
    let sources = sources.filter(|it| !exempt.contains(&it.name.as_str()));
    // This function only wraps the value of a field.
    let is_direct = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        (code.replace("tracing::field::display", "")).contains("tracing::")
    };
    let found = sources.flat_map(|source| source.find_lines(is_direct));
    assert_none(found, "Use the macro `log!` of aqueduct-proto.");
}

#[test]
fn every_public_async_method_documents_cancel_safety() {
    let found = implementation("src").flat_map(|source| {
        let mut is_documented = false;
        source.find_lines(|line| {
            let line = line.trim_start();
            let is_missing = line.starts_with("pub async fn") && !is_documented;
            is_documented &= line.starts_with("///") || line.starts_with("#[");
            is_documented |= line == "/// # Cancel safety";
            is_missing
        })
    });
    assert_none(found, "Add a `# Cancel safety` section.");
}

#[test]
fn no_file_contains_machine_specific_paths() {
    let mut paths = ["work/", "root/", "home/", "tmp/w"]
        .map(|name| format!("/{name}"))
        .to_vec();
    paths.push(["C:", "Users"].join("\\"));
    let is_local = |line: &str| paths.iter().any(|path| line.contains(path));
    let found = files("", "")
        .into_iter()
        .flat_map(|file| file.find_lines(is_local));
    assert_none(
        found,
        "Use a path relative to the repository, or take it as an argument.",
    );
}

/// Cargo does not discover the targets in `tests/`, because that directory is a package root.
#[test]
fn every_integration_test_is_listed_in_manifest() {
    let manifests = files("tests", "/Cargo.toml");
    let manifest = |name: &str| manifests.iter().find(|manifest| manifest.name == name);
    let mut missing = Vec::new();
    for source in files("tests", ".rs") {
        let path = &source.name["tests/".len()..];
        let (directory, file) = path.rsplit_once('/').unwrap_or(("", path));
        // Each file in these directories is a target, because they have no root module.
        let is_target = file == "main.rs" || ["", "memory"].contains(&directory);
        if !is_target || manifest(&format!("tests/{directory}/Cargo.toml")).is_some() {
            continue;
        }
        let mut entry = format!("path = \"{path}\"\n");
        if source.text.contains("\nfn main()") {
            entry += "harness = false\n";
        }
        if !manifest("tests/Cargo.toml").unwrap().text.contains(&entry) {
            missing.push(entry);
        }
    }
    assert_none(
        missing,
        "Add a [[test]] with these lines to tests/Cargo.toml.",
    );
}
