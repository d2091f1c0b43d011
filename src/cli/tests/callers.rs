//! A tunnel with a program of the library at one end, and what a target learns about its callers.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use aqueduct::{Config, Listener, Stream};
use aqueduct_secure::{Security, read_public_keys};
use proxy_header::{ParseConfig, ProxiedAddress, ProxyHeader, Tlv};
use sha2::{Digest, Sha256};

use crate::process::{CLIENT, SERVER, Sandbox, TIMEOUT, content};
use crate::tunnel::target;

fn secure(sandbox: &Sandbox, key: &str, peer: &str) -> Config {
    let security = Security::from_files(sandbox.path(key), sandbox.path(peer));
    Config::new().with_security(security.unwrap())
}

/// Sends `bytes` and a FIN, and returns all that the target has received.
fn deliver(mut stream: &Stream, bytes: &[u8], target: &TcpListener) -> Vec<u8> {
    stream.write_all(bytes).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    receive(target)
}

fn receive(target: &TcpListener) -> Vec<u8> {
    let (mut stream, mut received) = (target.accept().unwrap().0, Vec::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.read_to_end(&mut received).unwrap();
    received
}

/// Returns the addresses in the header, its fingerprint, and the bytes after it.
fn split(received: &[u8]) -> (ProxiedAddress, Option<String>, &[u8]) {
    assert!(received.starts_with(b"\r\n\r\n\0\r\nQUIT\n\x21"));
    let (header, len) = ProxyHeader::parse(received, ParseConfig::default()).unwrap();
    let fingerprint = header.tlvs().find_map(|it| match it.unwrap() {
        Tlv::Custom(0xe0, text) => Some(String::from_utf8(text.into()).unwrap()),
        _ => None,
    });
    let addresses = header.proxied_address().unwrap().clone();
    (addresses, fingerprint, &received[len..])
}

fn fingerprint(sandbox: &Sandbox, file: &str) -> String {
    hex::encode(Sha256::digest(
        read_public_keys(sandbox.path(file)).unwrap()[0].der(),
    ))
}

#[test]
fn each_caller_has_its_own_address_and_key_whatever_it_sends() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let (_server, udp) = sandbox.serve(&format!(
        "tunnel serve 127.0.0.1:0 --to {to} --proxy-protocol {SERVER},unknown.pub"
    ));
    let claim = ProxiedAddress::stream("192.0.2.1:1".parse().unwrap(), udp);
    let mut forged = Vec::new();
    (ProxyHeader::with_address(claim).encode_v2(&mut forged)).unwrap();
    for (key, bytes) in [
        ("client", content(10_000)),
        ("unknown", forged),
        ("client", Vec::new()),
    ] {
        let stream = Stream::connect_with(udp, &secure(&sandbox, key, "server.pub")).unwrap();
        let received = deliver(&stream, &bytes, &target);
        let addresses = ProxiedAddress::stream(stream.local_addr().unwrap(), udp);
        let key = fingerprint(&sandbox, &format!("{key}.pub"));
        assert_eq!(split(&received), (addresses, Some(key), &bytes[..]));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn caller_of_a_wildcard_has_its_own_family() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    for (wildcard, server) in [
        ("0.0.0.0", "127.0.0.2"),
        ("[::]", "127.0.0.2"),
        ("[::]", "[::1]"),
    ] {
        let flags = format!("--to {to} --proxy-protocol --insecure");
        let (_server, udp) = sandbox.serve(&format!("tunnel serve {wildcard}:0 {flags}"));
        let udp = format!("{server}:{}", udp.port()).parse().unwrap();
        let stream = Stream::connect(udp).unwrap();
        let received = deliver(&stream, b"data", &target);
        let addresses = ProxiedAddress::stream(stream.local_addr().unwrap(), udp);
        assert_eq!(split(&received), (addresses, None, &b"data"[..]));
    }
}

#[test]
fn only_the_chosen_targets_get_a_header() {
    let (sandbox, [web, ssh]) = (Sandbox::new(), [target(), target()]);
    let to = format!("--to web={} --to ssh={}", web.1, ssh.1);
    let serve = |flag| format!("tunnel serve 127.0.0.1:0 {to} {SERVER}{flag}");
    (sandbox.run(&serve(" --proxy-protocol=db"))).expect(2, "there is no --to named db");
    for (flag, has_header) in [
        ("", [false, false]),
        (" --proxy-protocol", [true, true]),
        (" --proxy-protocol=web", [true, false]),
    ] {
        let (_server, udp) = sandbox.serve(&serve(flag));
        let targets = [("web", &web.0), ("ssh", &ssh.0)];
        for ((name, target), has_header) in targets.into_iter().zip(has_header) {
            let mut client =
                sandbox.start(&format!("tunnel connect {udp} --stdio={name} {CLIENT}"));
            (client.child.stdin.take().unwrap().write_all(b"data")).unwrap();
            let received = receive(target);
            if has_header {
                let (_, key, rest) = split(&received);
                assert_eq!(key, Some(fingerprint(&sandbox, "client.pub")));
                assert_eq!(rest, b"data");
            } else {
                assert_eq!(received, b"data");
            }
        }
    }
}

/// Sends a request with a FIN, and checks it and the response at the other end.
fn exchange(mut program: &TcpStream, mut library: &Stream) {
    let (request, response) = (content(20_000), content(30_000));
    program.set_read_timeout(Some(TIMEOUT)).unwrap();
    library.set_read_timeout(Some(TIMEOUT)).unwrap();
    program.write_all(&request).unwrap();
    program.shutdown(Shutdown::Write).unwrap();
    let mut received = Vec::new();
    library.read_to_end(&mut received).unwrap();
    library.write_all(&response).unwrap();
    library.shutdown(Shutdown::Write).unwrap();
    program.read_to_end(&mut received).unwrap();
    assert!(received == [request, response].concat());
}

#[test]
fn library_client_reaches_the_target_of_a_tunnel_server() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let (_server, udp) = sandbox.serve(&format!(
        "tunnel serve 127.0.0.1:0 --to other=127.0.0.1:1 --to {to} {SERVER}"
    ));
    let stream = Stream::connect_with(udp, &secure(&sandbox, "client", "server.pub")).unwrap();
    exchange(&target.accept().unwrap().0, &stream);
}

#[test]
fn tunnel_client_reaches_a_library_server() {
    let sandbox = Sandbox::new();
    let config = secure(&sandbox, "server", "client.pub");
    let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
    let udp = listener.local_addr().unwrap();
    let (_client, entrance) = sandbox.serve(&format!(
        "tunnel connect {udp} --listen 127.0.0.1:0 {CLIENT}"
    ));
    // The client checks its keys with an empty connection.
    assert_eq!(listener.accept().unwrap().0.read(&mut [0]).unwrap(), 0);
    for _ in 0..2 {
        let program = TcpStream::connect(entrance).unwrap();
        exchange(&program, &listener.accept().unwrap().0);
    }
}

#[test]
fn program_with_a_small_datagram_limit_is_not_taken_for_a_tunnel() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let (_server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} --insecure"));
    for limit in [0, 1, 2, 3, 4, 48, 64, 65, 258] {
        let config = Config::new().with_datagram_max(limit);
        let listener = Listener::bind_with("127.0.0.1:0", &config).unwrap();
        let program = listener.local_addr().unwrap();
        let mut client = sandbox.start(&format!("tunnel connect {program} --stdio --insecure"));
        (client.child.stdin.take().unwrap().write_all(b"data")).unwrap();
        let received = std::io::read_to_string(listener.accept().unwrap().0);
        assert_eq!(received.unwrap(), "data", "{limit}");
        client.finish().expect(0, "");

        let stream = Stream::connect_with(udp, &config).unwrap();
        assert_eq!(deliver(&stream, b"data", &target), b"data", "{limit}");
    }
}

#[test]
fn keygen_and_the_log_print_the_fingerprint_of_the_header() {
    let (sandbox, (target, to)) = (Sandbox::new(), target());
    let created = sandbox.run("keygen new").stderr;
    let (server, udp) = sandbox.serve(&format!(
        "tunnel serve 127.0.0.1:0 --to {to} --proxy-protocol {SERVER},new.pub"
    ));
    let stream = Stream::connect_with(udp, &secure(&sandbox, "new", "server.pub")).unwrap();
    let key = split(&deliver(&stream, b"", &target)).1.unwrap();
    for line in [created.trim(), &server.wait_for("accepted key")] {
        assert!(line.ends_with(&format!(", fingerprint {key}")), "{line}");
    }
}
