//! Runs the `echo` example as child processes, and checks their output and exit codes.

use std::io::{Read, Write};
use std::net::Shutdown;

use aqueduct::{Listener, Stream};

use crate::programs::examples::process::{self, Running};

fn start(arguments: &[&str]) -> Running {
    let arguments: Vec<_> = arguments.iter().map(ToString::to_string).collect();
    process::start("echo", &arguments)
}

/// Starts a server, and returns it with its listening address.
fn server() -> (Running, String) {
    let mut server = start(&["server", "127.0.0.1:0"]);
    let line = server.line();
    let address = line.strip_prefix("listening on ");
    let address = address.unwrap_or_else(|| panic!("{line}")).to_owned();
    (server, address)
}

#[test]
fn concurrent_clients_get_their_own_echo() {
    let (_server, address) = server();
    let clients: Vec<_> = [("1", "1"), ("64", "40"), ("1000", "20"), ("64KiB", "10")]
        .into_iter()
        .map(|(size, count)| {
            let options = ["--size", size, "--count", count, "--interval", "0ms"];
            let client = start(&[&["client", &address][..], &options].concat());
            (client, count)
        })
        .collect();
    for (client, count) in clients {
        let output = client.finish();
        output.expect(0);
        let responses = output
            .stdout
            .lines()
            .filter(|line| line.contains(" time="))
            .count();
        assert_eq!(responses.to_string(), count);
        let summary = format!("{count} round trips, all intact");
        assert!(output.stdout.contains(&summary), "{output:?}");
        assert!(output.stdout.contains("min/p50/p99/max = "), "{output:?}");
    }
}

#[test]
fn server_echoes_all_data_before_eof() {
    let (_server, address) = server();
    let mut stream = Stream::connect(&address).unwrap();
    stream.write_all(b"aqueduct").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    assert_eq!(response, b"aqueduct");
}

#[test]
fn client_detects_a_corrupt_echo() {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let client = start(&["client", &address, "--size", "4"]);
    let (mut stream, _) = listener.accept().unwrap();
    let mut message = [0; 4];
    stream.read_exact(&mut message).unwrap();
    message[3] ^= 1;
    stream.write_all(&message).unwrap();
    client.finish().expect_error(1, "the response differs");
}

#[test]
fn client_reports_a_failed_connect() {
    let free = Listener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let client = start(&["client", &free.to_string()]);
    client.finish().expect_error(1, "cannot connect to");
}

#[test]
fn client_fails_when_the_server_is_killed() {
    let (server, address) = server();
    let mut client = start(&[
        "client",
        &address,
        "--count",
        "1000000",
        "--interval",
        "1ms",
    ]);
    assert!(client.line().contains("seq=1 "));
    server.kill();
    client.finish().expect_error(1, &address);
}

#[cfg(unix)]
#[test]
fn ctrl_c_stops_client_and_server_cleanly() {
    let (server, address) = server();
    let mut client = start(&["client", &address, "--interval", "1000s"]);
    assert!(client.line().contains("seq=1 "));
    client.interrupt();
    let output = client.finish();
    output.expect(0);
    assert!(
        output.stdout.contains("1 round trips, all intact"),
        "{output:?}"
    );
    server.interrupt();
    server.finish().expect(0);
}
