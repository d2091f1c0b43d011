//! The totals that `--http` serves. `tests/shell/cli_programs.sh` checks their format.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

use aqueduct_testkit::wait::eventually;

use crate::process::{CLIENT, SERVER, Sandbox};

pub(crate) fn get(address: impl ToSocketAddrs, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn receive_and_tunnel_count_connections_without_naming_peers() {
    let sandbox = Sandbox::new();
    for (server, client) in [
        ("receive --into inbox", "send client.pub"),
        ("tunnel serve --to 127.0.0.1:1", "tunnel connect --stdio"),
    ] {
        let server = sandbox.start(&format!("{server} 127.0.0.1:0 --http 127.0.0.1:0 {SERVER}"));
        let lines = ["serving metrics", "listening on"].map(|it| server.wait_for(it));
        let http = lines[0].split('/').nth(2).unwrap();
        let to = lines[1].rsplit(' ').next().unwrap();
        sandbox.run(&format!("{client} {to} {CLIENT}"));
        sandbox.run(&format!("{client} {to} --key client --peer unknown.pub"));
        let refusal = "\naqueduct_connections_closed_total{reason=\"security\"} 1\n";
        eventually("a refusal", || get(http, "/metrics").contains(refusal));
        let text = get(http, "/metrics");
        assert!(
            text.contains("\naqueduct_connections_accepted_total 1\n"),
            "{text}"
        );
        for name in [
            "sent_bytes",
            "sent_packets",
            "received_bytes",
            "received_packets",
        ] {
            let (_, value) = text
                .split_once(&format!("\naqueduct_udp_{name}_total "))
                .unwrap();
            assert!(!value.starts_with('0'), "{text}");
        }
        assert!(!text.contains("127.0.0.1"), "{text}");
        assert!(get(http, "/").contains("404 Not Found"));
    }
}
