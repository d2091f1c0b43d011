//! Checks that connections on a shared socket neither stall nor starve each other.

use std::io::{Read, Write};
use std::thread;

use aqueduct::{Endpoint, Listener, Stream};

use aqueduct_testkit::wait::{bytes, with_watchdog};

/// The number of streams whose peer never reads.
const SLOW: usize = 4;
/// The number of streams that send concurrently.
const SENDERS: u64 = 64;
/// The number of bytes that each sender writes.
const LENGTH: usize = 200_000;

/// Returns a client endpoint, whose streams share one socket, and a listener.
fn endpoint_and_listener() -> (Endpoint, Listener) {
    let client = Endpoint::bind("127.0.0.1:0").expect("loopback");
    (client, Listener::bind("127.0.0.1:0").expect("loopback"))
}

fn open(client: &Endpoint, listener: &Listener) -> (Stream, Stream) {
    let stream = client
        .connect(listener.local_addr().expect("loopback"))
        .expect("loopback");
    (stream, listener.accept().expect("loopback").0)
}

#[test]
fn unread_stream_does_not_stall_others() {
    with_watchdog(|| {
        let (client, listener) = endpoint_and_listener();
        let (slow, unread): (Vec<_>, Vec<_>) = (0..SLOW).map(|_| open(&client, &listener)).unzip();
        // These writers fill the peers' receive windows and their own send buffers, and then block.
        let writers: Vec<_> = slow
            .iter()
            .map(|stream| {
                let mut stream = stream.try_clone().unwrap();
                thread::spawn(move || while stream.write(&[9; 32 << 10]).is_ok() {})
            })
            .collect();
        while slow
            .iter()
            .any(|stream| stream.info().limited_by_window.is_zero())
        {
            thread::yield_now();
        }
        let (mut local, mut remote) = open(&client, &listener);
        let echo = thread::spawn(move || {
            let mut buffer = vec![0; LENGTH];
            remote.read_exact(&mut buffer).unwrap();
            remote.write_all(&buffer).unwrap();
        });
        let sent = bytes(1, LENGTH);
        local.write_all(&sent).unwrap();
        let mut back = vec![0; LENGTH];
        local.read_exact(&mut back).unwrap();
        assert_eq!(back, sent);
        echo.join().unwrap();
        for stream in &slow {
            stream.abort(256);
        }
        writers
            .into_iter()
            .for_each(|writer| writer.join().unwrap());
        drop(unread);
    });
}

#[test]
fn all_concurrent_senders_finish() {
    with_watchdog(|| {
        let (client, listener) = endpoint_and_listener();
        let pairs: Vec<_> = (0..SENDERS).map(|_| open(&client, &listener)).collect();
        let mut threads = Vec::new();
        for (seed, (mut local, mut remote)) in (0..).zip(pairs) {
            threads.push(thread::spawn(move || {
                local.write_all(&bytes(seed, LENGTH)).unwrap();
                local.read_exact(&mut [0]).unwrap();
            }));
            threads.push(thread::spawn(move || {
                let mut got = vec![0; LENGTH];
                remote.read_exact(&mut got).unwrap();
                assert!(got == bytes(seed, LENGTH), "stream {seed} has wrong bytes");
                remote.write_all(&[1]).unwrap();
            }));
        }
        threads
            .into_iter()
            .for_each(|thread| thread.join().unwrap());
    });
}
