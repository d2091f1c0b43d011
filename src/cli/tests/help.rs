//! What the help and the manual show can be pasted.

use std::process::Command;

use crate::process::{PROGRAM, Sandbox};

/// Stands in for the programs of the examples. Each call of the command becomes a line of words.
const PROGRAMS: &str = r#"set -e -o pipefail; exec 3>&1; PATH=
aqueduct() { printf '%s\t' aqueduct "$@" >&3; echo >&3; }
ssh() { [ $# = 3 ]; eval "${2#ProxyCommand=}"; }
rsync() { $3 host; }
git() { $GIT_SSH_COMMAND host; }
ProxyCommand() { shift; aqueduct "$@"; }
source() { read -r _ <"$1" || :; }
pg_dump() { :; }
tshark() { [ $# = 4 ]; }
"#;

/// Runs `script` in a shell, and parses each call of the command. Returns their number.
fn check(sandbox: &Sandbox, script: &str) -> usize {
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("{PROGRAMS}{script}")]);
    let output = shell.current_dir(sandbox.path("")).output().unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{script}: {output:?}"
    );
    let calls = String::from_utf8(output.stdout).unwrap();
    for call in calls.lines() {
        let parsed = aqueduct_cli::definition().try_get_matches_from(call.split_terminator('\t'));
        assert!(parsed.is_ok(), "{call}: {parsed:?}");
    }
    calls.lines().count()
}

#[test]
fn every_example_of_the_help_parses_as_printed_at_80_columns() {
    let (sandbox, mut count) = (Sandbox::new(), 0);
    for (words, _) in crate::subcommands() {
        let mut command = Command::new(PROGRAM);
        command.env("COLUMNS", "80");
        let arguments = format!("{words} --help");
        let help = sandbox
            .start_as(command, arguments.trim())
            .finish()
            .expect(0, "");
        let Some((_, examples)) = help.split_once("\nExample") else {
            continue;
        };
        let examples = examples.split("\nExit codes:").next().unwrap();
        let lines = Vec::from_iter(examples.lines().filter(|it| it.starts_with(' ')));
        assert!(lines.iter().all(|it| it.len() <= 80), "{examples}");
        count += check(&sandbox, &lines.join("\n"));
    }
    assert!(count >= 33, "{count}");
}

#[test]
fn manual_shows_the_packaged_unit_whose_commands_parse() {
    let read =
        |path| std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR")));
    let [manual, unit] = ["docs/CLI.md", "packaging/aqueduct.service"].map(|it| read(it).unwrap());
    assert!(manual.contains(&format!("```ini\n{unit}```")));
    let commands = Vec::from_iter(
        manual
            .lines()
            .filter_map(|it| it.strip_prefix("ExecStart=")),
    );
    let script = format!("STATE_DIRECTORY=state\n{}", commands.join("\n"));
    assert_eq!(check(&Sandbox::new(), &script), 3);
}
