//! Who receives for a blocked thread.

use std::io::{ErrorKind, Read, Write};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use aqueduct_proto::config::Config;
use aqueduct_testkit::wait::{assert_bytes, bytes, eventually, with_watchdog};

use crate::runtime::context::mailbox::Command;
use crate::runtime::shard::Shard;
use crate::runtime::thread::shards;
use crate::{Listener, Stream};

fn request(mut stream: &Stream, seed: u64) {
    stream.write_all(&bytes(seed, 256)).expect("open");
    let mut response = [0; 256];
    stream.read_exact(&mut response).expect("an echo");
    assert_bytes(seed, &response);
}

/// Keeps an event loop from running, until it is dropped.
struct Paused(Arc<Barrier>);

impl Paused {
    fn new(shard: &Arc<Shard>) -> Self {
        let barrier = Arc::new(Barrier::new(2));
        shard.context.mailbox.send(Command::Pause(barrier.clone()));
        barrier.wait();
        Paused(barrier)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.wait();
    }
}

#[test]
fn busy_stream_needs_no_event_loop_for_its_requests() {
    with_watchdog(|| {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let endpoint = shards::endpoints(&Arc::default()).unwrap().remove(0);
        let (shard, config) = (shards::start(endpoint).unwrap(), Arc::new(Config::new()));
        let owner = crate::stream::begin(&shard, listener.local_addr().unwrap(), &config);
        let client = Stream::opened(owner.unwrap(), &config).unwrap();
        let (server, _) = listener.accept().unwrap();
        let shards = [shard, server.conn().shard.clone()];
        let echo = thread::spawn(move || std::io::copy(&mut &server, &mut &server).unwrap());
        let mut stopped = None;
        eventually(
            "the streams have direct readers, and their loops are stopped",
            || {
                (0..100).for_each(|seed| request(&client, seed));
                stopped = Some(shards.each_ref().map(Paused::new));
                stopped.take_if(|_| {
                    !shards
                        .iter()
                        .all(|it| it.context.direct_readers.count() > 0)
                });
                stopped.is_some()
            },
        );
        (0..100).for_each(|seed| request(&client, seed));
        drop((stopped, client));
        echo.join().unwrap();
        assert!(
            !shards
                .iter()
                .any(|it| it.context.direct_readers.count() > 0)
        );
        shards[0].disown();
    });
}

#[test]
fn quiet_stream_waits_for_the_event_loop() {
    with_watchdog(|| {
        let listener = Listener::bind("127.0.0.1:0").unwrap();
        let mut client = Stream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let (paused, mut got) = (Paused::new(&server.conn().shard), [0; 256]);
        client.write_all(&bytes(1, 256)).unwrap();
        (server.set_read_timeout(Some(Duration::from_millis(20)))).unwrap();
        assert_eq!(
            server.read(&mut got).unwrap_err().kind(),
            ErrorKind::WouldBlock
        );
        drop(paused);
        server.set_read_timeout(None).unwrap();
        server.read_exact(&mut got).unwrap();
        assert_bytes(1, &got);
    });
}
