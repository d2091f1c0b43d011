//! Tests the one-file examples that `examples/README.md` lists first.

use std::fs;
use std::io::Write;

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::{bytes, eventually};

use crate::programs::examples::process::{self, Running};

const ANY_PORT: &str = "127.0.0.1:0";

fn start<const N: usize>(example: &str, arguments: [&str; N]) -> Running {
    process::start(example, &arguments.map(str::to_owned))
}

fn address_of(server: &mut Running) -> String {
    let line = server.line();
    line.strip_prefix("listening on ").unwrap().to_owned()
}

#[test]
fn echo_server_responds_while_another_client_is_idle() {
    let mut server = start("echo_server", [ANY_PORT]);
    let address = address_of(&mut server);
    let _idle = Stream::connect(&address).unwrap();
    let output = start("echo_client", [&address, "two words"]).finish();
    output.expect(0);
    assert_eq!(output.stdout, "two words\n");
    assert!(server.line().starts_with("echoed 9 bytes"));
}

#[test]
fn file_arrives_with_a_receipt() {
    for len in [0, 3_000_000] {
        let directory = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|it| directory.path().join(it).display().to_string());
        fs::write(&from, bytes(1, len)).unwrap();
        let mut receiver = start("delivery_receipt", ["receive", ANY_PORT, &to]);
        let address = address_of(&mut receiver);
        let output = start("delivery_receipt", ["send", &address, &from]).finish();
        output.expect(0);
        assert_eq!(
            output.stdout,
            format!("the receiver has read {len} bytes\n")
        );
        receiver.finish().expect(0);
        assert!(fs::read(to).unwrap() == bytes(1, len));
    }
}

#[test]
fn unread_file_gets_no_receipt() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "text").unwrap();
    let listener = Listener::bind(ANY_PORT).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let path = file.path().to_str().unwrap();
    let sender = start("delivery_receipt", ["send", &address, path]);
    let (stream, _) = listener.accept().unwrap();
    eventually("the file arrives", || {
        stream.peek(&mut [0; 12]).unwrap() == 12
    });
    drop(stream);
    let output = sender.finish();
    output.expect_error(1, "ConnectionReset");
    assert_eq!(output.stdout, "");
}

#[test]
fn truncated_file_fails_the_receiver() {
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("to").display().to_string();
    let mut receiver = start("delivery_receipt", ["receive", ANY_PORT, &to]);
    let mut stream = Stream::connect(address_of(&mut receiver)).unwrap();
    stream.write_all(b"\0\0\0\0\0\0\0\x09text").unwrap();
    drop(stream);
    receiver.finish().expect_error(1, "got 4 of 9 bytes");
}

#[test]
fn sensor_feed_reaches_the_collector() {
    let mut collector = start("sensor_feed", ["collect", ANY_PORT]);
    let _sensor = start("sensor_feed", ["send", &address_of(&mut collector)]);
    let line = collector.line();
    assert!(line.contains(": reading "), "{line}");
}

#[test]
fn sensor_feed_continues_on_a_new_connection_after_a_reset() {
    let listener = Listener::bind(ANY_PORT).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _sensor = start("sensor_feed", ["send", &address]);
    let [first, second] = [(); 2].map(|()| {
        let ((stream, _), mut buffer) = (listener.accept().unwrap(), [0; 100]);
        let len = stream.recv_datagram(&mut buffer).unwrap();
        stream.abort(0);
        let text = String::from_utf8_lossy(&buffer[..len]);
        text.strip_prefix("reading ")
            .unwrap()
            .parse::<u64>()
            .unwrap()
    });
    assert!(first < second, "{first}, then {second}");
}

#[test]
fn secure_server_responds_only_to_the_trusted_client() {
    let output = start("secure_tokio", []).finish();
    output.expect(0);
    let expected = "the trusted client got HELLO\nthe unknown client got PermissionDenied";
    assert!(output.stdout.starts_with(expected), "{output:?}");
}
