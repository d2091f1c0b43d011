//! Tests the example of a client that reconnects and loses nothing.

use std::fs;
use std::io::{Read, Write};

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::bytes;
use tempfile::NamedTempFile;

use crate::programs::examples::process::{self, Running};

/// It takes two batches.
const LEN: usize = 1_200_000;

fn start(role: &str, address: &str, file: &NamedTempFile) -> Running {
    let path = file.path().to_str().unwrap();
    process::start("reconnect", &[role, address, path].map(str::to_owned))
}

fn file_with(content: &[u8]) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    file
}

/// Starts a client with `input`, and returns the listener to which it connects.
fn client_of(input: &NamedTempFile) -> (Running, Listener) {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (start("send", &address, input), listener)
}

fn accept_at(listener: &Listener, offset: usize) -> Stream {
    let (mut stream, _) = listener.accept().unwrap();
    stream.write_all(&(offset as u64).to_be_bytes()).unwrap();
    stream
}

#[test]
fn client_replays_exactly_what_the_server_has_not_stored() {
    let input = file_with(&bytes(1, LEN));
    let ((client, listener), mut stored) = (client_of(&input), Vec::new());
    // Each of these connections fails after the server has read some bytes and stored fewer, without
    // confirming any. The last has stored the rest of the first batch.
    for (read, kept) in [(5_000, 0), (70_000, 12_345), (1_036_231, 1_036_231)] {
        let (mut stream, mut data) = (accept_at(&listener, stored.len()), vec![0; read]);
        stream.read_exact(&mut data).unwrap();
        stored.extend(&data[..kept]);
        stream.abort(0);
    }
    let (mut stream, mut rest) = (
        accept_at(&listener, stored.len()),
        vec![0; LEN - stored.len()],
    );
    stream.read_exact(&mut rest).unwrap();
    stream.write_all(&(LEN as u64).to_be_bytes()).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    client.finish().expect(0);
    assert!([stored, rest].concat() == bytes(1, LEN));
}

#[test]
fn client_stops_if_the_server_has_lost_confirmed_data() {
    let input = file_with(b"text");
    let (client, listener) = client_of(&input);
    let mut stream = accept_at(&listener, 100);
    stream.read_exact(&mut [0; 4]).unwrap();
    stream.abort(0);
    let _stream = accept_at(&listener, 99);
    client.finish().expect_error(1, "wrong offset 99");
}

#[test]
fn server_continues_the_file_of_a_killed_one() {
    let (input, stored) = (file_with(&bytes(2, LEN)), file_with(b""));
    for _ in 0..2 {
        let mut server = start("store", "127.0.0.1:0", &stored);
        let line = server.line();
        let address = line.strip_prefix("listening on ").unwrap();
        start("send", address, &input).finish().expect(0);
        server.kill();
    }
    assert!(fs::read(&stored).unwrap() == bytes(2, LEN).repeat(2));
}
