//! A client that writes all its requests before it reads a reply.

use std::io::{self, Read, Write};
use std::thread;
use std::time::Duration;

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::{assert_bytes, bytes, with_watchdog};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::tokio_api::Flavor;

const BATCH: usize = 7 << 20;

#[test]
fn batches_that_complete_over_tcp_complete_from_threads_and_tasks() {
    with_watchdog(|| {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let (to, batch) = (listener.local_addr().unwrap(), bytes(1, BATCH));
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, mut replies) = (Stream::connect(to).unwrap(), vec![0; BATCH]);
                stream.write_all(&batch).unwrap();
                stream.read_exact(&mut replies).unwrap();
                assert_bytes(1, &replies);
            });
            scope.spawn(|| {
                Flavor::CurrentThread.build().block_on(async {
                    let mut stream = aqueduct::tokio::Stream::connect(to).await.unwrap();
                    let mut replies = vec![0; BATCH];
                    stream.write_all(&batch).await.unwrap();
                    stream.read_exact(&mut replies).await.unwrap();
                    assert_bytes(1, &replies);
                });
            });
            for stream in listener.incoming().take(2).map(Result::unwrap) {
                scope.spawn(move || io::copy(&mut &stream, &mut &stream).unwrap());
            }
        });
    });
}

#[test]
fn a_writer_blocks_although_it_has_unread_data() {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let mut client = Stream::connect(listener.local_addr().unwrap()).unwrap();
    let mut server = listener.accept().unwrap().0;
    server.write_all(b"unread").unwrap();
    let timeout = Some(Duration::from_millis(500));
    client.set_write_timeout(timeout).unwrap();
    client.write_all(&vec![0; BATCH]).unwrap_err();
    let info = client.info();
    assert!(info.bytes_written - info.bytes_acked <= 4 << 20, "{info:?}");
}
