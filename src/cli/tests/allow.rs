//! Changes to the allow list of a running server.

use std::fs;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;

use aqueduct_secure::read_public_keys;
use aqueduct_testkit::tier;

use crate::outage::{slow_relay, start_endless};
use crate::process::{CLIENT, Process, Sandbox, TIMEOUT};
use crate::store::free_addresses;
use crate::tunnel::{open_through, pass, until_reset};

const SERVER: &str = "--key server --allow allowed";
const OTHER: &str = "--key unknown --peer server.pub";

/// Returns a sandbox whose file `allowed` has the key `client`.
fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    fs::copy(sandbox.path("client.pub"), sandbox.path("allowed")).unwrap();
    sandbox
}

fn key(sandbox: &Sandbox, name: &str) -> String {
    read_public_keys(sandbox.path(&format!("{name}.pub"))).unwrap()[0].to_string()
}

fn allow(sandbox: &Sandbox, server: &Process, names: &[&str]) {
    let lines = names.iter().map(|name| key(sandbox, name) + "\n");
    fs::write(sandbox.path("allowed"), String::from_iter(lines)).unwrap();
    server.wait_for("reloaded the allowed keys");
}

#[test]
fn tunnel_resets_only_the_removed_keys_connections() {
    let (sandbox, target) = (sandbox(), TcpListener::bind("127.0.0.1:0").unwrap());
    let to = target.local_addr().unwrap();
    let (server, udp) = sandbox.serve(&format!("tunnel serve 127.0.0.1:0 --to {to} {SERVER}"));
    let [old, new] = [CLIENT, OTHER]
        .map(|keys| sandbox.serve(&format!("tunnel connect {udp} --listen 127.0.0.1:0 {keys}")));
    let removed = Vec::from_iter((0..tier(10, 100)).map(|_| open_through(old.1, &target)));
    server.wait_for(&format!("accepted key {}", key(&sandbox, "client")));
    until_reset(&TcpStream::connect(new.1).unwrap());

    allow(&sandbox, &server, &["client", "unknown"]);
    let [near, far] = open_through(new.1, &target);
    server.wait_for(&format!("accepted key {}", key(&sandbox, "unknown")));
    let listed = fs::read_to_string(sandbox.path("allowed")).unwrap();
    fs::write(sandbox.path("allowed"), format!("oops\n{listed}")).unwrap();
    server.wait_for("warning: allowed:1:");
    open_through(old.1, &target);
    pass(&removed[0][0], &removed[0][1], 10);

    allow(&sandbox, &server, &["unknown"]);
    removed.iter().flatten().for_each(|it| _ = until_reset(it));
    old.0.wait_for("no longer allows this key");
    until_reset(&TcpStream::connect(old.1).unwrap());
    pass(&near, &far, 10);
}

/// Returns the key `name` as a line of OpenSSH.
fn ssh_line(sandbox: &Sandbox, name: &str) -> String {
    let script = r"printf 'ssh-ed25519 '
        (printf '\0\0\0\13ssh-ed25519\0\0\0 '; echo $0 | base64 -d | tail -c 32) | base64";
    let output = Command::new("sh")
        .args(["-c", script, &key(sandbox, name)])
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[test]
fn unsupported_line_grants_nothing_and_blocks_no_change() {
    let sandbox = sandbox();
    let list = |restricted, plain| {
        let [restricted, plain] = [restricted, plain].map(|it| ssh_line(&sandbox, it));
        fs::write(
            sandbox.path("allowed"),
            format!("restrict {restricted}{plain}"),
        )
        .unwrap();
    };
    list("unknown", "client");
    let server = sandbox.start(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    server.wait_for("warning: allowed:1:");
    let address = server
        .wait_for("listening on ")
        .replace("listening on ", "");
    let send = |keys| sandbox.run(&format!("send --resume server.pub {address} {keys}"));
    send(OTHER).expect(7, "does not allow");
    send(CLIENT).expect(0, "1 file");
    list("client", "unknown");
    server.wait_for("reloaded the allowed keys (1)");
    send(CLIENT).expect(7, "does not allow");
    send(OTHER).expect(0, "1 file");
}

#[test]
fn deleted_file_revokes_its_keys() {
    let sandbox = sandbox();
    let (server, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    fs::remove_file(sandbox.path("allowed")).unwrap();
    server.wait_for("reloaded the allowed keys (0)");
    let sent = sandbox.run(&format!("send server.pub {address} {CLIENT}"));
    sent.expect(7, "does not allow");
}

#[test]
fn peer_takes_the_output_of_ssh_keyscan() {
    let sandbox = sandbox();
    let scan = format!("# a:22\na ssh-rsa AAAA\na {}", ssh_line(&sandbox, "server"));
    fs::write(sandbox.path("scan"), scan).unwrap();
    let (_server, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let sent = sandbox.run(&format!("send scan {address} --key client --peer scan"));
    sent.expect(0, "1 file");
}

#[test]
fn peer_refuses_the_keys_of_several_hosts() {
    let sandbox = sandbox();
    let [wanted, other] = ["unknown", "server"].map(|it| ssh_line(&sandbox, it));
    let known = format!("127.0.0.1 {wanted}\nlab {other}");
    fs::write(sandbox.path("known"), known).unwrap();
    let (_server, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let sent = sandbox.run(&format!("send known {address} --key client --peer known"));
    sent.expect(2, "known: the file names several hosts");
}

#[test]
fn removed_key_ends_its_transfer() {
    let sandbox = sandbox();
    let (receiver, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let relay = slow_relay(address);
    let sender = start_endless(&sandbox, "a", &format!("{} {CLIENT}", relay.local_addr()));
    receiver.wait_for(&format!("accepted key {}", key(&sandbox, "client")));
    fs::write(sandbox.path("allowed"), key(&sandbox, "unknown") + "\n").unwrap();
    sender.finish().expect(7, "no longer allows this key");
    // Two threads write these lines, so their order varies.
    let texts = [
        "reset, because",
        "reloaded the",
        "the sender's key was removed",
    ];
    let lines = texts.map(|_| receiver.wait_for(" key")).join("\n");
    assert!(texts.iter().all(|it| lines.contains(it)), "{lines}");
    let sent = sandbox.run(&format!("send client.pub {address} {OTHER}"));
    sent.expect(0, "1 file");
}

#[test]
fn removed_key_ends_its_measurement() {
    let sandbox = sandbox();
    let (server, address) = sandbox.serve(&format!("perf serve 127.0.0.1:0 {SERVER}"));
    let connect =
        |keys| sandbox.start(&format!("perf connect {address} --time 9m --rate 1 {keys}"));
    let client = connect(CLIENT);
    server.wait_for(&format!("accepted key {}", key(&sandbox, "client")));
    allow(&sandbox, &server, &["unknown"]);
    client.finish().expect(7, "no longer allows this key");
    connect(OTHER).wait_for("measuring");
}

#[test]
fn store_follows_its_allow_list() {
    let (sandbox, address) = (sandbox(), free_addresses(26_000).next().unwrap());
    let node = sandbox.start(&format!(
        "kv node --id 1 --listen {address} --join 1={address} --data n --node-key 1=server.pub {SERVER}"
    ));
    let kv = |command: &str, keys| sandbox.start(&format!("kv {command} --nodes {address} {keys}"));
    kv("put a 1 --timeout 50", CLIENT).finish().expect(0, "");
    let accepted = format!("accepted key {}", key(&sandbox, "client"));
    node.wait_for(&accepted);
    let watch = kv("watch a", CLIENT);
    node.wait_for(&accepted);
    allow(&sandbox, &node, &["unknown"]);
    watch.wait_for("does not allow");
    kv("put a 2", OTHER).finish().expect(0, "");
}

#[test]
fn node_does_not_start_with_a_reader_that_is_also_a_writer() {
    let command = format!(
        "kv node --id 1 --listen 127.0.0.1:0 --data n --node-key 1=server.pub {SERVER} \
         --reader client.pub"
    );
    sandbox()
        .run(&command)
        .expect(1, "this reader is also a writer in allowed");
}

#[test]
fn control_plane_refuses_new_reader_until_restart() {
    let (sandbox, address) = (sandbox(), free_addresses(27_000).next().unwrap());
    let start = || {
        let mut node = sandbox.start(&format!(
            "chain control --id 1 --control {address} --data n --node-key 1=server.pub {SERVER}"
        ));
        node.wait_for_output("listens at");
        node
    };
    let kv = |command, keys| sandbox.run(&format!("kv {command} --nodes {address} {keys}"));
    let node = start();
    allow(&sandbox, &node, &["unknown"]);
    for keys in [CLIENT, OTHER] {
        kv("list", keys).expect(1, "does not allow");
        kv("put a 1", keys).expect(1, "does not allow");
    }
    drop(node);
    let _node = start();
    kv("list", OTHER).expect(0, "");
    kv("list", CLIENT).expect(1, "does not allow");
}

#[test]
fn refusal_names_only_a_validated_address() {
    let (sandbox, socket) = (sandbox(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let (server, address) = sandbox.serve(&format!("receive 127.0.0.1:0 --into inbox {SERVER}"));
    let _sender = sandbox.start(&format!(
        "send allowed {} {CLIENT}",
        socket.local_addr().unwrap()
    ));
    let mut buffer = [0; 2_000];
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let len = socket.recv(&mut buffer).unwrap();
    let syn = &mut buffer[..len];
    // Change the type of the ClientHello, which follows the header, and correct the checksum.
    syn[4 * usize::from(syn[20])] = 2;
    syn[4..8].fill(0);
    let checksum = crc32fast::hash(syn);
    syn[4..8].copy_from_slice(&checksum.to_be_bytes());
    socket.send_to(syn, address).unwrap();
    let line = server.wait_for("refused a secure connection");
    assert!(!line.contains("127.0.0.1"), "{line}");
    sandbox.run(&format!("send allowed {address} {OTHER}"));
    server.wait_for("refused a secure connection peer=127.0.0.1:");
}
