//! `kv backup` to standard output.

use std::process::Command;

use crate::process::{PROGRAM, Sandbox};
use crate::store::Store;

#[test]
fn a_backup_to_standard_output_can_be_restored() {
    let sandbox = Sandbox::new();
    let store = Store::start(&sandbox, 18_000);
    store.kv(&["put", "color", "red"]).expect(0, "");
    // It stands for /dev/stdout, which a faulty program would replace.
    std::os::unix::fs::symlink("/dev/fd/1", sandbox.path("stdout")).unwrap();
    let cases = [("-", "| cat >"), ("stdout", "| cat >"), ("stdout", ">")];
    for (number, (name, into)) in cases.into_iter().enumerate() {
        let line = format!(
            "\"$1\" kv backup {name} --nodes {} --timeout 50 --insecure {into} saved",
            store.address
        );
        let mut shell = Command::new("sh");
        shell.args(["-c", &line, "sh", PROGRAM]);
        let saved = sandbox.start_as(shell, "").finish();
        saved.expect(0, "the backup holds revision");
        let restore = format!("kv restore saved --id 1 --data r{number} --join 1=127.0.0.1:9");
        assert!(
            sandbox
                .run(&restore)
                .expect(0, "")
                .contains("the 1 record of")
        );
    }
    assert!(sandbox.path("stdout").is_symlink() && !sandbox.path("-").exists());
}
