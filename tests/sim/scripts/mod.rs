//! Runs every packet script in tests/sim/scripts against one endpoint. `AQUEDUCT_SCRIPT=H01` runs only
//! the scripts whose path contains `H01`.

pub(crate) mod runner;

use std::path::{Path, PathBuf};

/// Adds the paths of all scripts below a directory to `found`, and sorts it.
fn scripts(directory: &Path, found: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(directory).expect("the script directory exists");
    for entry in entries {
        let path = entry.expect("a readable directory").path();
        if path.is_dir() {
            scripts(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "txt") {
            found.push(path);
        }
    }
    found.sort();
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("sim/scripts")
}

#[test]
fn every_script_passes() {
    let mut all = Vec::new();
    scripts(&directory(), &mut all);
    let wanted = std::env::var("AQUEDUCT_SCRIPT").unwrap_or_default();
    let (mut failed, mut run_count, mut packets) = (0, 0, 0);
    for path in all
        .iter()
        .filter(|path| path.to_string_lossy().contains(&wanted))
    {
        let text = std::fs::read_to_string(path).expect("a readable script");
        run_count += 1;
        match runner::run(&text) {
            Ok(report) => packets += report.injected + report.emitted,
            Err(failure) => {
                failed += 1;
                println!("{}: {failure}", path.display());
            }
        }
    }
    println!("{run_count} scripts, {packets} packets, {failed} failed");
    assert!(run_count > 0, "no script is called {wanted}");
    assert_eq!(failed, 0, "some scripts failed");
}

#[test]
fn mismatch_is_reported_with_its_line() {
    let wrong = runner::run("listen\n0.0 < S\n> D 0:1\n").unwrap_err();
    assert_eq!(wrong.line, 3);
}

/// Returns true if `name`, in the form `module::function`, is a test in tests/sim.
fn is_test(name: &str) -> bool {
    let Some((module, test)) = name.split_once("::") else {
        return false;
    };
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("sim");
    let source = std::fs::read_to_string(sources.join(format!("{module}.rs"))).unwrap_or_default();
    source.contains(&format!("#[test]\nfn {test}() {{"))
}

#[test]
fn test_name_lookup_rejects_nonexistent_tests() {
    assert!(is_test(
        "fault_subsets::connection_survives_mixed_losses_and_duplicates"
    ));
    assert!(
        !is_test("fault_subsets::every_mask")
            && !is_test("nowhere::at_all")
            && !is_test("fault_subsets")
    );
}

/// Every test that tests/sim/scripts/README.md names must exist.
#[test]
fn readme_names_only_existing_tests() {
    let mut named = 0;
    let page = "README.md";
    let text = std::fs::read_to_string(directory().join(page)).expect("a page");
    let rows = text.lines().filter(|line| line.starts_with("| "));
    let quoted = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
    for name in quoted.filter(|name| name.contains("::")) {
        assert!(is_test(name), "{page}: {name} does not exist");
        named += 1;
    }
    assert!(named > 40, "only {named} names were found");
}

/// tests/sim/scripts/README.md must list every script, and no others.
#[test]
fn readme_lists_exactly_the_existing_scripts() {
    let mut all = Vec::new();
    scripts(&directory(), &mut all);
    let index = std::fs::read_to_string(directory().join("README.md")).expect("the index");
    for path in &all {
        let name = path
            .file_stem()
            .expect("a name")
            .to_string_lossy()
            .into_owned();
        assert!(
            index.contains(&format!("`{name}`")),
            "{name} is not in tests/sim/scripts/README.md"
        );
    }
    let names: Vec<_> = all.iter().filter_map(|path| path.file_stem()).collect();
    let rows = index
        .lines()
        .filter(|line| line.starts_with("| ") && line.contains("script"));
    for row in rows.filter(|row| !row.starts_with("| id")) {
        let named = row.split('`').skip(1).step_by(2);
        for script in named.filter(|name| !name.contains("::")) {
            assert!(
                names.iter().any(|name| *name == script),
                "{script} does not exist"
            );
        }
    }
}
