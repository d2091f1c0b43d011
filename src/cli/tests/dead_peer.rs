//! How the wait of a dead client's data for its target ends.

use aqueduct_testkit::relay::{Impairments, Relay};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use aqueduct::{Config, Delivered, Stream};

use crate::outage::pause;
use crate::process::{Process, Sandbox, TIMEOUT, content};
use crate::tunnel::{until_reset, wait_for_error};

/// The first fits the server's TCP socket, and the second does not.
const SIZES: [usize; 2] = [20_000, 200_000];

struct Scene {
    server: Process,
    udp: SocketAddr,
    target: TcpListener,
    _sandbox: Sandbox,
}

/// The data of a dead client, and the target's end of its connection.
struct Upload {
    len: usize,
    client: SocketAddr,
    far: TcpStream,
}

impl Scene {
    fn new(host: &str, flags: &str) -> Scene {
        let (sandbox, target) = (Sandbox::new(), TcpListener::bind((host, 0)).unwrap());
        let buffer = socket2::SockRef::from(&target).set_recv_buffer_size(4_096);
        let to = buffer.and_then(|()| target.local_addr()).unwrap();
        let command = format!("tunnel serve 127.0.0.1:0 --to {to} --insecure {flags}");
        let (server, udp) = sandbox.serve(command.trim());
        Scene {
            server,
            udp,
            target,
            _sandbox: sandbox,
        }
    }

    /// Sends a request for the run with the ID of 16 zeros.
    fn request(&self, action: u8) -> Stream {
        let config = Config::new().with_role(3);
        let mut stream = Stream::connect_with(self.udp, &config).unwrap();
        let request = [&b"aqtunl\0\x03\x11"[..], &[0; 16], &[action]].concat();
        stream.write_all(&request).unwrap();
        stream
    }

    /// Has the server acknowledge `len` bytes, and then reports their sender as dead.
    fn upload(&self, len: usize) -> Upload {
        let mut stream = self.request(1);
        let (client, far) = (
            stream.local_addr().unwrap(),
            self.target.accept().unwrap().0,
        );
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&content(len)).unwrap();
        stream.wait_delivered(Delivered::Acked, TIMEOUT).unwrap();
        let _end = self.request(5);
        self.server.wait_for("of its predecessor (1)");
        Upload { len, client, far }
    }

    /// Asserts that the log counts exactly the bytes that the target does not get.
    fn assert_dropped(&self, Upload { len, client, far }: Upload) {
        let (line, to) = (self.server.wait_for("dropped"), far.local_addr().unwrap());
        // A read before the reset would let more data pass.
        wait_for_error(&far);
        let received = until_reset(&far);
        assert!(content(len).starts_with(&received));
        let expected = format!("{} bytes from {client} for {to}", len - received.len());
        assert!(line.ends_with(&format!("dropped {expected}")), "{line}");
    }
}

#[test]
fn data_for_a_target_that_never_reads_is_dropped_after_the_outage() {
    for (host, len) in ["127.0.0.1", "::ffff:127.0.0.1"].into_iter().zip(SIZES) {
        let scene = Scene::new(host, "--outage 1s");
        scene.assert_dropped(scene.upload(len));
    }
}

#[test]
fn data_is_dropped_at_the_end_of_a_drain() {
    for len in SIZES {
        let scene = Scene::new("127.0.0.1", "--drain 100ms");
        let upload = scene.upload(len);
        scene.server.signal("TERM");
        scene.assert_dropped(upload);
    }
}

/// With this outage, a connection counts as silent after 6 s, and its data waits for 18 s.
#[test]
fn data_is_dropped_to_make_room() {
    let scene = Scene::new("127.0.0.1", "--outage 12s --max-connections 2");
    let (upload, mut others) = (scene.upload(SIZES[1]), Vec::new());
    scene.target.set_nonblocking(true).unwrap();
    let (mut clients, mut attempts) = (Vec::new(), 0..40);
    while others.len() < 2 {
        assert!(attempts.next().is_some(), "no place becomes free");
        clients.push(Stream::connect(scene.udp));
        pause(Duration::from_millis(250));
        others.extend(scene.target.accept());
    }
    scene.server.wait_for("to make room");
    // The data is dropped before the drain begins, and not only when its own wait ends.
    scene.server.signal("TERM");
    scene.assert_dropped(upload);
    scene.server.wait_for("for the open connections (2)");
}

#[test]
fn data_for_a_silent_client_is_counted_too() {
    let scene = Scene::new("127.0.0.1", "--drain 100ms");
    let relay = Relay::start(scene.udp, Impairments::default());
    let mut client = Stream::connect(relay.local_addr()).unwrap();
    let mut far = scene.target.accept().unwrap().0;
    // This byte shows that the server has begun to copy.
    client.write_all(&[0]).unwrap();
    far.read_exact(&mut [0]).unwrap();
    relay.cut(true);
    far.write_all(&content(1_000)).unwrap();
    scene.server.signal("TERM");
    let from = far.local_addr().unwrap();
    (scene.server).wait_for(&format!("dropped 1000 bytes from {from} for 127.0.0.1:"));
}

#[test]
fn wait_ends_when_the_target_closes() {
    for len in SIZES {
        let scene = Scene::new("127.0.0.1", "--drain 1h");
        drop(scene.upload(len));
        scene.server.signal("TERM");
        scene.server.finish().expect_without(0, "dropped");
    }
}

/// To the tunnel, a slow reader looks like one that pauses.
#[test]
#[ignore = "runs in the full tier"]
fn data_waits_minutes_for_its_target() {
    let scene = Scene::new("127.0.0.1", "");
    let uploads = SIZES.map(|len| scene.upload(len));
    pause(Duration::from_secs(130));
    for Upload { len, far, .. } in uploads {
        assert!(until_reset(&far) == content(len));
    }
}
