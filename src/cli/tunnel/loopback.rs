//! Limits what a local program can write ahead of a slow tunnel.
//!
//! Linux sizes a TCP send buffer by the MSS and the congestion window. On loopback that gives up to
//! 4 MB, which a link of 1 Mbit/s needs half a minute to carry, while the program already waits for
//! a response. The tunnel therefore advertises a small MSS and window, and grows the window with
//! the connection's rate. Other hosts' connections are left to the kernel, because a small
//! window would limit them to a few segments per round trip.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aqueduct::tokio::Stream;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};

/// The program's send buffer is proportional to this.
///
/// Linux recomputes the window's limit only when the segment size changes. The segments must
/// therefore grow after the receive buffer does, and not before, or the connection stays at about
/// 1 Gbit/s. They begin at half of this size, and grow once the window holds three of them. From
/// 3,150 to 3,600 bytes, three fit the first limit, but not the first buffer while it holds data.
/// `TCP_WINDOW_CLAMP` would set the limit directly, but the socket libraries have no safe call for it.
#[cfg(target_os = "linux")]
const MSS: u32 = 3_300;
/// The `SO_RCVBUF` of a new connection. The program's send buffer grows to 10 to 60 times this.
const RECEIVE_BUFFER_MIN: usize = 4 << 10;
/// The `SO_RCVBUF` of a fast connection. It holds several reads, so that each is full.
const RECEIVE_BUFFER_MAX: usize = 512 << 10;
/// The buffer doubles when this many times its size is acknowledged within [`GROWTH_PERIOD`]. The
/// program's larger send buffer then still drains in about that time.
const GROWTH_BUFFERS: u64 = 128;
const GROWTH_PERIOD: Duration = Duration::from_secs(1);
/// From this rate, in bytes per second, the buffer gets its full size at once. Even the kernel's
/// largest send buffer then drains in a third of a second.
const FAST_RATE: f64 = 12.5e6;
/// The pause between reads while the tunnel is slow. If reads came back to back, a program that
/// uses BBR would measure the speed of loopback, and its send buffer would grow to over 1 MB. The
/// timer rounds this up to 1 or 2 ms.
const PAUSE: Duration = Duration::from_micros(500);
/// A read is followed by a pause only if its data takes this long to send, so that the pause
/// cannot limit the rate, even in slow start.
const PAUSE_ABOVE: Duration = Duration::from_millis(4);

/// Sets the limits on a socket that listens on `address` or will connect to it. They must be in
/// place before the handshake, because TCP cannot take back an MSS or a window.
pub(super) fn limit(socket: SockRef<'_>, address: SocketAddr) -> io::Result<()> {
    if cfg!(target_os = "linux") && address.ip().to_canonical().is_loopback() {
        #[cfg(target_os = "linux")]
        {
            socket.set_tcp_mss(MSS)?;
            // Pacing small segments, as BBR does, only costs CPU time here. Reno does not pace.
            let _ = socket.set_tcp_congestion(b"reno");
        }
        socket.set_recv_buffer_size(RECEIVE_BUFFER_MIN)?;
    }
    Ok(())
}

/// Connects to `address` with the limits in place.
pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    limit(SockRef::from(&socket), address)?;
    socket.connect(address).await
}

/// Adapts the reading of a limited socket to the tunnel's rate.
pub(super) struct Throttle<'a> {
    local: &'a TcpStream,
    remote: &'a Stream,
    receive_buffer: usize,
    /// When the current growth period began, and the bytes acknowledged until then.
    since: Instant,
    acked: u64,
}

impl<'a> Throttle<'a> {
    /// Returns `None` if `local` is not limited.
    pub(super) fn new(local: &'a TcpStream, remote: &'a Stream) -> io::Result<Option<Self>> {
        // Linux reports twice the size that was set.
        let is_limited = SockRef::from(local).recv_buffer_size()? == 2 * RECEIVE_BUFFER_MIN;
        Ok(is_limited.then(|| Throttle {
            local,
            remote,
            receive_buffer: RECEIVE_BUFFER_MIN,
            since: Instant::now(),
            acked: 0,
        }))
    }

    /// Accounts for `len` forwarded bytes, and returns when the next read is due.
    pub(super) async fn on_forwarded(&mut self, len: usize) -> io::Result<()> {
        if self.receive_buffer < RECEIVE_BUFFER_MAX && self.adapt(len)? {
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Grows the receive buffer if that is due, and returns whether to pause.
    fn adapt(&mut self, len: usize) -> io::Result<bool> {
        let (now, info) = (Instant::now(), self.remote.info());
        if now - self.since > GROWTH_PERIOD {
            (self.since, self.acked) = (now, info.bytes_acked);
        }
        let acked = info.bytes_acked.saturating_sub(self.acked);
        if acked >= self.receive_buffer as u64 * GROWTH_BUFFERS {
            let is_fast = acked as f64 >= FAST_RATE * (now - self.since).as_secs_f64();
            self.receive_buffer = match is_fast {
                true => RECEIVE_BUFFER_MAX,
                false => self.receive_buffer * 2,
            };
            SockRef::from(self.local).set_recv_buffer_size(self.receive_buffer)?;
        }
        let windows = len as f64 / info.cwnd.max(1) as f64;
        let time_to_send = info.srtt.unwrap_or_default().mul_f64(windows);
        Ok(len >= RECEIVE_BUFFER_MIN / 2 && time_to_send >= PAUSE_ABOVE)
    }
}
