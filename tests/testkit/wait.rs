//! Loopback addresses, a watchdog, waiting for a condition or a future, and verifiable test data.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake};
use std::thread::{self, Thread};
use std::time::Duration;

/// A test case that runs longer than this is considered hung, and fails.
const WATCHDOG: Duration = Duration::from_secs(60);
/// How many times a condition is polled. At 1 ms apart, this takes ten seconds.
const POLLS_MAX: usize = 10_000;

/// Returns the loopback addresses that this machine supports.
pub fn loopbacks() -> Vec<IpAddr> {
    let v6 = IpAddr::from(Ipv6Addr::LOCALHOST);
    let mut found = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
    match UdpSocket::bind((v6, 0)) {
        Ok(_) => found.push(v6),
        Err(error) => crate::skip(format_args!("IPv6 is unavailable: {error}")),
    }
    found
}

/// Runs `case` under the watchdog with each loopback address, IPv4 and IPv6, and port 0.
#[track_caller]
pub fn each_ip(case: impl Fn(SocketAddr) + Send + Sync + Clone + 'static) {
    for ip in loopbacks() {
        let case = case.clone();
        with_watchdog(move || case(SocketAddr::new(ip, 0)));
    }
}

/// Runs `case` on a new thread, and panics if it has not returned within 60 seconds.
#[track_caller]
pub fn with_watchdog(case: impl FnOnce() + Send + 'static) {
    let (done, ended) = mpsc::channel();
    thread::spawn(move || done.send(catch_unwind(AssertUnwindSafe(case))));
    match ended.recv_timeout(WATCHDOG) {
        Ok(Ok(())) => {}
        Ok(Err(panic)) => resume_unwind(panic),
        Err(_) => panic!("the case hangs: no end within {WATCHDOG:?}"),
    }
}

/// Polls until `holds` returns true, and panics after ten seconds. Use it only where no blocking
/// call can wait for the condition.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let (_never, timer) = mpsc::channel::<()>();
    for _ in 0..POLLS_MAX {
        if holds() {
            return;
        }
        let _ = timer.recv_timeout(Duration::from_millis(1));
    }
    panic!("did not happen within ten seconds: {what}");
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs `future` on this thread, without an async runtime.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Arc::new(Unpark(thread::current())).into();
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// Returns eight bytes of the pseudorandom test data for `seed`. They vary with `index`, so
/// misplaced data is detected.
fn word(seed: u64, index: u64) -> [u8; 8] {
    let mixed = (index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ seed;
    mixed.wrapping_mul(0xd6e8_feb8_6659_fd93).to_be_bytes()
}

/// Returns `len` bytes of the pseudorandom test data for `seed`, from the offset `from`.
pub fn bytes_from(seed: u64, from: u64, len: usize) -> Vec<u8> {
    let skipped = (from % 8) as usize;
    let mut data = vec![0; (skipped + len).next_multiple_of(8)];
    for (chunk, index) in data.as_chunks_mut().0.iter_mut().zip(from / 8..) {
        *chunk = word(seed, index);
    }
    data.drain(..skipped);
    data.truncate(len);
    data
}

/// Returns the first `len` bytes of the pseudorandom test data for `seed`.
pub fn bytes(seed: u64, len: usize) -> Vec<u8> {
    bytes_from(seed, 0, len)
}

/// Asserts that `got` is a prefix of the pseudorandom test data for `seed`.
#[track_caller]
pub fn assert_bytes(seed: u64, got: &[u8]) {
    // Small blocks keep this check from adding to the memory that some tests measure.
    const BLOCK: usize = 4_096;
    for (block, from) in got.chunks(BLOCK).zip((0..).step_by(BLOCK)) {
        let expected = bytes_from(seed, from as u64, block.len());
        if block != expected {
            let same = block.iter().zip(&expected).take_while(|(a, b)| a == b);
            panic!("wrong byte at {} of {}", from + same.count(), got.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_from_any_offset_is_part_of_the_whole() {
        let whole = bytes(3, 40);
        for (from, len) in (0..20).flat_map(|from| (0..20).map(move |len| (from, len))) {
            assert_eq!(bytes_from(3, from as u64, len), whole[from..from + len]);
        }
    }

    #[test]
    #[should_panic(expected = "wrong byte at 10000 of 10001")]
    fn a_wrong_last_byte_is_found() {
        let mut data = bytes(3, 10_001);
        assert_bytes(3, &data);
        data[10_000] ^= 1;
        assert_bytes(3, &data);
    }
}
