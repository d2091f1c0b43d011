//! The memory use of secure connections. The tests count all allocations of the process, so they
//! need their own binary.

use std::alloc::System;
use std::io::{Read, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::eventually;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

mod handshakes;
#[path = "../../secure/identities.rs"]
mod identities;
#[path = "../../secure/keys.rs"]
mod keys;

#[global_allocator]
static COUNTED: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const CONNECTIONS: usize = 500;
/// The memory limit for one side of an idle connection.
const BYTES_MAX: usize = 8_000;

/// Keeps the other tests from allocating.
fn exclusive() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn growth(region: &Region<'_, System>) -> usize {
    let change = region.change();
    (change.bytes_allocated).saturating_sub(change.bytes_deallocated)
}

fn pass_a_byte(mut from: &Stream, mut to: &Stream) {
    let mut byte = [0];
    from.write_all(b"x").unwrap();
    to.read_exact(&mut byte).unwrap();
    assert_eq!(&byte, b"x");
}

#[test]
fn an_idle_secure_connection_needs_less_than_8_kb() {
    let _alone = exclusive();
    let [client, server] = keys::Keys::new().configs();
    let listener = Listener::bind_with("127.0.0.1:0", &server).unwrap();
    let open = |_| {
        let stream = Stream::connect_with(listener.local_addr().unwrap(), &client).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        pass_a_byte(&stream, &accepted);
        (stream, accepted)
    };
    // The first connection creates the sockets' buffers.
    let _first = open(0);
    let region = Region::new(COUNTED);
    let pairs: Vec<_> = (0..CONNECTIONS).map(open).collect();
    let each = || growth(&region) / (2 * CONNECTIONS);
    eventually("idle connections are compacted", || each() <= BYTES_MAX);
    println!("{} bytes for each side", each());
    for (stream, accepted) in &pairs {
        pass_a_byte(accepted, stream);
    }
}
