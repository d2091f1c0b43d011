//! Tests the writer with a mock stream.

use std::sync::atomic::Ordering;

use aqueduct_net::Listener;

use super::*;
use crate::msg::hello::Hello;
use crate::msg::session::Role;

/// Returns a link whose threads are not running.
fn idle_link() -> Arc<Link> {
    let listener = Listener::bind("127.0.0.1:0").expect("a free port");
    let addr = listener.local_addr().expect("bound");
    Arc::new(Link {
        peer_key: None,
        stream: Stream::connect(addr).expect("the listener is bound"),
        core: Mutex::new(Core::new(Session::new(Role::Connector, Hello::default()))),
        output: Condvar::new(),
        waits_until: Mutex::new(None),
        input: Condvar::new(),
        bodies: Condvar::new(),
        handler: None,
        write_timeout: WRITE_TIMEOUT,
    })
}

/// A slow stream that accepts one byte per write.
struct Trickle {
    is_late: Arc<AtomicBool>,
    /// The number of bytes that this stream accepted before the RPC call timed out.
    before: usize,
}

impl Write for Trickle {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        self.before += usize::from(!self.is_late.load(Ordering::Acquire));
        Ok(1)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn deadline_expires_during_a_slow_write() {
    let link = idle_link();
    let is_late = Arc::new(AtomicBool::new(false));
    let flag = is_late.clone();
    let done = move |result| {
        assert!(matches!(result, Err(RpcError::Deadline { .. })));
        flag.store(true, Ordering::Release);
    };
    let limits = (Some(Duration::ZERO), 0);
    link.call(1, Ext::default(), Bytes::new(), limits, Box::new(done));
    let mut path = Trickle { is_late, before: 0 };
    let written = link.write_batch(&mut path, &[0; 1_000]);
    written.expect("the mock accepts every byte");
    assert_eq!(path.before, 1);
}
