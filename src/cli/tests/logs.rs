//! The log of a server, and the man pages.

use std::fs;

use crate::process::{CLIENT, Sandbox};

#[test]
fn every_event_has_the_time_and_a_key_has_its_line() {
    let sandbox = Sandbox::new();
    let key = fs::read_to_string(sandbox.path("client.pub")).unwrap();
    fs::write(sandbox.path("allowed"), format!("\r\n# laptop\r\n{key}")).unwrap();
    let (server, to) = sandbox.serve("receive 127.0.0.1:0 --into in --key server --allow allowed");
    sandbox.run(&format!(
        "send allowed {to} --key unknown --peer server.pub"
    ));
    sandbox.run(&format!("send allowed {to} {CLIENT}"));
    for event in ["refused a secure", "(allowed, line 3)", "received and"] {
        let line = server.wait_for(event).replace(char::is_numeric, "0");
        assert!(line.starts_with("0000-00-00T00:00:00.000000Z "), "{line}");
    }
}

#[test]
fn each_command_has_a_man_page() {
    let sandbox = Sandbox::new();
    sandbox.run("man man/man1").expect(0, "");
    for (page, word) in [
        ("", "keygen"),
        ("-ssh", "ports"),
        ("-ssh", "[USER@]HOST [COMMAND]"),
        ("-ssh", ".SH EXAMPLES\n.nf\n  aqueduct ssh user"),
        ("-tunnel-serve", "insecure"),
    ] {
        let text = fs::read_to_string(sandbox.path(&format!("man/man1/aqueduct{page}.1")));
        assert!(text.unwrap().contains(word), "{page}");
    }
}
