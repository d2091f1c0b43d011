//! The command opens the files that a release wrote. `fixtures/create.sh` describes them.

use std::fs;
use std::path::Path;

use aqueduct_secure::{PrivateKey, read_public_keys};

use crate::process::Sandbox;

/// Returns a sandbox with a copy of the fixtures.
fn fixtures() -> Sandbox {
    let sandbox = Sandbox::new();
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/929e5b1c");
    for entry in directory.read_dir().unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), sandbox.path("").join(entry.file_name())).unwrap();
    }
    sandbox
}

#[test]
fn stored_key_pair_loads_and_is_saved_with_the_same_bytes() {
    let sandbox = fixtures();
    let key = PrivateKey::load(sandbox.path("test.key")).unwrap();
    assert_eq!(
        key.public_key().to_string(),
        "MCowBQYDK2VwAyEAqXoYcRmj7sUaTFAhri1gbnyL6eujl/dpdRjSrBp0VwM="
    );
    let listed = read_public_keys(sandbox.path("test.key.pub")).unwrap();
    assert_eq!(listed, [key.public_key()]);
    key.save(sandbox.path("copy")).unwrap();
    let read = |name| fs::read_to_string(sandbox.path(name)).unwrap();
    assert_eq!(
        ["copy", "copy.pub"].map(read),
        ["test.key", "test.key.pub"].map(read)
    );
}

#[test]
fn stored_partial_file_is_resumed_with_the_stored_keys() {
    let sandbox = fixtures();
    let numbers = String::from_iter((1..=2_000).map(|it| format!("{it}\n")));
    fs::create_dir(sandbox.path("from")).unwrap();
    fs::write(sandbox.path("from/numbers"), &numbers).unwrap();
    let (receiver, address) =
        sandbox.serve("receive 127.0.0.1:0 --into . --once --key test.key --allow test.key.pub");
    let send = format!("send from/numbers {address} --resume --key test.key --peer test.key.pub");
    for output in [sandbox.run(&send), receiver.finish()] {
        output.expect(0, "8.6 KiB (3.8 KiB already there)");
    }
    assert!(fs::read(sandbox.path("numbers")).unwrap() == numbers.as_bytes());
    let partial = "numbers.f3c7807d475073ba.file_transfer-v1.part";
    assert!(!sandbox.path(partial).exists());
}

#[test]
fn stored_trace_is_plotted() {
    let sandbox = fixtures();
    let summary = sandbox.run("plot trace.sqlog -o trace.svg").expect(0, "");
    assert_eq!(
        summary,
        "trace.svg: 9 packets sent, 0 retransmitted, 0 lost, 0.000 s to 0.080 s\n"
    );
    let svg = fs::read_to_string(sandbox.path("trace.svg")).unwrap();
    // The title, and the highest labels of the axes for the offset, the window and the RTT.
    for text in ["42732 to 127.0.0.1:36201", "25 kB", "60 kB", "6.0 ms"] {
        assert!(svg.contains(text), "{text}");
    }
}
