//! Checks that connections make progress while their runtime is blocked or parked.

use std::io::{Read, Write};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use aqueduct::Delivered;
use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, with_watchdog};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};

use crate::tokio_api::{FLAVORS, Flavor, in_each_flavor, pair};

const LONG: Duration = Duration::from_secs(30);

#[test]
fn flushed_data_is_sent_while_its_task_blocks() {
    in_each_flavor(|| async {
        let task = tokio::spawn(async {
            let listener = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let mut stream = Stream::connect(address).await.unwrap();
            stream.write_all(&bytes(1, 900_000)).await.unwrap();
            stream.flush().await.unwrap();
            // Read on another thread, because a blocking call on this thread could drive the
            // runtime's event loop and hide a stall.
            let reader = std::thread::spawn(move || {
                let mut got = vec![0; 900_000];
                listener.accept().unwrap().0.read_exact(&mut got).unwrap();
                got
            });
            assert_bytes(1, &reader.join().unwrap());
        });
        task.await.unwrap();
    });
}

#[test]
fn a_parked_runtime_still_accepts_and_acknowledges() {
    with_watchdog(|| {
        let runtime = Flavor::CurrentThread.build();
        let listener = runtime.block_on(Listener::bind("127.0.0.1:0")).unwrap();
        // The rescue thread drives the event loop while the runtime is parked. In each iteration,
        // the task takes the event loop over from that thread, and then hands it back.
        for round in 0..20 {
            let mut client = aqueduct::Stream::connect(listener.local_addr().unwrap()).unwrap();
            client.write_all(&bytes(round, 100_000)).unwrap();
            client.wait_delivered(Delivered::Acked, LONG).unwrap();
            runtime.block_on(async {
                let (mut server, _) = listener.accept().await.unwrap();
                let mut got = vec![0; 100_000];
                server.read_exact(&mut got).await.unwrap();
                assert_bytes(round, &got);
                tokio::task::yield_now().await;
            });
        }
    });
}

/// A waker whose destructor runs a closure.
struct OnDrop(Mutex<Box<dyn FnMut() + Send>>);

#[expect(clippy::manual_noop_waker, reason = "its destructor has an effect")]
impl Wake for OnDrop {
    fn wake(self: Arc<Self>) {}
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        (self.0.get_mut().unwrap())();
    }
}

/// Polls with a waker that calls `on_drop`, then replaces that waker.
fn replace_waker(on_drop: impl Fn() + Send + 'static, mut poll: impl FnMut(&mut Context<'_>)) {
    let (dropped, was_dropped) = std::sync::mpsc::channel();
    let on_drop = move || {
        on_drop();
        dropped.send(()).unwrap();
    };
    let waker = Waker::from(Arc::new(OnDrop(Mutex::new(Box::new(on_drop)))));
    poll(&mut Context::from_waker(&waker));
    drop(waker);
    assert!(was_dropped.try_recv().is_err(), "the waker is registered");
    poll(&mut Context::from_waker(Waker::noop()));
    was_dropped.try_recv().unwrap();
}

#[test]
fn using_stream_in_waker_destructor_does_not_deadlock() {
    for flavor in FLAVORS {
        with_watchdog(move || {
            let runtime = flavor.build();
            let (mut client, _server) = runtime.block_on(pair());
            let clone = client.blocking().try_clone().unwrap();
            replace_waker(
                move || assert_eq!(clone.info().bytes_received, 0),
                |cx| {
                    let mut buf = [0; 1];
                    let read = Pin::new(&mut client).poll_read(cx, &mut ReadBuf::new(&mut buf));
                    assert!(read.is_pending());
                },
            );
        });
    }
}

#[test]
fn using_listener_in_waker_destructor_does_not_deadlock() {
    with_watchdog(|| {
        let blocking = aqueduct::Listener::bind("127.0.0.1:0").unwrap();
        let listener = Listener::from_std(blocking.try_clone().unwrap()).unwrap();
        let mut accept = pin!(listener.accept());
        replace_waker(
            move || blocking.set_nonblocking(true).unwrap(),
            |cx| assert!(accept.as_mut().poll(cx).is_pending()),
        );
    });
}

#[test]
fn recv_datagram_loop_yields_to_other_tasks() {
    with_watchdog(|| {
        Flavor::CurrentThread.build().block_on(async {
            let (client, server) = pair().await;
            // A closed stream is always ready with its error.
            drop(client);
            let other = tokio::spawn(async {});
            server.recv_datagram(&mut [0; 1]).await.unwrap_err();
            other.await.unwrap();
            let other = tokio::spawn(async {});
            for _ in 0..1_000 {
                server.recv_datagram(&mut [0; 1]).await.unwrap_err();
            }
            assert!(other.is_finished());
        });
    });
}
