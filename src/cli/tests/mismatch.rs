//! A client that is given the port of another kind of server.

use crate::process::{CLIENT, SERVER, Sandbox};

#[test]
fn each_client_names_each_wrong_server() {
    let sandbox = Sandbox::new();
    // A tunnel without a target may reset the stream before its client has examined it.
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let to = format!(" --to {}", target.local_addr().unwrap());
    let kinds = [
        ("tunnel serve", to.as_str(), "tunnel connect --stdio"),
        ("receive", " --into inbox", "send client.pub"),
        ("perf serve", "", "perf connect"),
    ];
    for (name, flags, _) in kinds {
        let (_server, to) = sandbox.serve(&format!("{name} 127.0.0.1:0{flags} {SERVER}"));
        for (.., client) in kinds.iter().filter(|it| it.0 != name) {
            let output = sandbox.run(&format!("{client} {to} {CLIENT}"));
            let code = if name == "perf serve" { 8 } else { 11 };
            output.expect(code, &format!("is `aqueduct {name}`"));
        }
    }
}

#[test]
fn a_single_receive_names_a_wrong_client() {
    let sandbox = Sandbox::new();
    for client in ["tunnel connect --stdio", "perf connect"] {
        let (server, to) =
            sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox --once {SERVER}"));
        let output = sandbox.run(&format!("{client} {to} {CLIENT}"));
        output.expect(11, "is `aqueduct receive`");
        server.finish().expect(11, "another kind of client");
    }
}
