//! Copies data in both directions, and propagates half-close, resets and backpressure.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use aqueduct::tokio::Stream;
use aqueduct::{CloseReason, Delivered};
use socket2::SockRef;
use tokio::io::{Interest, Ready};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::backlog;
use super::loopback::Throttle;
use crate::clients::{Admitted, KEY_REMOVED, KEY_REMOVED_TEXT};
use crate::error::log;
use crate::transport::reason;

/// The code with which a tunnel server resets a stream when it has too many connections.
pub(super) const AT_LIMIT: u16 = 257;
/// The code with which a tunnel server resets a stream when it cannot connect to its TCP target.
pub(super) const NO_TARGET: u16 = 258;
/// The code for a request that names no `--to` of the server.
pub(super) const UNKNOWN_TARGET: u16 = 260;
/// The code for a request that names no `--listen` of which the client's key is an owner.
pub(super) const UNKNOWN_PORT: u16 = 261;
/// The code for a control connection whose port a newer one serves.
pub(super) const REPLACED: u16 = 262;
/// The code for a request that the server cannot decode.
pub(super) const BAD_REQUEST: u16 = 263;
/// The code for the connections of a process that a newer client has found dead.
pub(super) const RUN_ENDED: u16 = 265;

const BUFFER_BYTES: usize = 64 << 10;
/// After one stream is reset, the data already received from it is still forwarded to the other
/// stream. If forwarding makes no progress for this long, the rest of the data is dropped.
const STALL: Duration = Duration::from_secs(2);

/// Copies data between the two streams until both directions have ended. Both streams are reset if
/// an error occurs, or if this process exits before the copying is finished.
pub(super) async fn join(local: TcpStream, remote: Stream) -> io::Result<()> {
    let carried = carry(local, remote, std::future::pending()).await;
    carried.or_else(unless_routine)
}

/// Like [`join`], for a server. The data of a dead client waits only while it keeps its place.
pub(super) async fn join_admitted(
    local: TcpStream,
    remote: Stream,
    admitted: &Admitted,
) -> io::Result<()> {
    let (guard, removed) = oneshot::channel::<()>();
    admitted.drop_on_removal(guard);
    let carried = carry(local, remote, async { _ = removed.await }).await;
    carried.or_else(unless_routine)
}

/// Applications often reset their connections, so that does not count as a tunnel error. A local
/// abort has been logged with its cause.
pub(super) fn unless_routine(error: io::Error) -> io::Result<()> {
    let is_routine = match reason(&error) {
        Some(reason) => matches!(
            reason,
            CloseReason::Reset(_) | CloseReason::ReadSideGone | CloseReason::Aborted(_)
        ),
        None => matches!(
            error.kind(),
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::NotConnected
        ),
    };
    if is_routine { Ok(()) } else { Err(error) }
}

async fn carry(
    local: TcpStream,
    remote: Stream,
    removed: impl Future<Output = ()>,
) -> io::Result<()> {
    local.set_zero_linger()?;
    local.set_nodelay(true)?;
    // The other program's keep-alive reaches only the tunnel, so a vanished host would keep its place.
    SockRef::from(&local).set_keepalive(true)?;
    remote.set_zero_linger()?;
    let (state, throttle) = (State::default(), Throttle::new(&local, &remote)?);
    let [inbound, outbound] = &<[Flow; 2]>::default();
    let (program, peer) = (local.peer_addr().ok(), remote.peer_addr().ok());
    let _losses = (
        Loss([peer, program], || {
            inbound.left_for_program(&remote, &local)
        }),
        Loss([program, peer], || outbound.left_for_peer(&local, &remote)),
    );
    let copy = async {
        let result = tokio::select! {
            result = state.direction(&local, (&remote, outbound), throttle) => result,
            result = state.direction(&remote, (&local, inbound), None) => result,
        };
        // A write that has stalled for the whole limit has left some of its data.
        if result.is_err() && has_died(&remote) && inbound.held.load(Relaxed) == 0 {
            backlog::drained(&local, remote.stall_limit()).await;
        }
        result
    };
    let result = tokio::select! {
        result = copy => result,
        never = discard_after_death(&local, &remote, outbound) => match never {},
        // A connection that was alive has been reset instead, which limits its wait.
        true = async { removed.await; has_died(&remote) } => Err(ErrorKind::ConnectionReset.into()),
    };
    if let Err(error) = result {
        // A complete stream ends as if its sender had closed it. Any other must end with a reset.
        if has_died(&remote) && inbound.has_fin.load(Relaxed) {
            SockRef::from(&local).set_linger(None)?;
        }
        let mut acked = None;
        while acked.replace(remote.info().bytes_acked) != acked {
            if timeout(STALL, remote.wait_delivered(Delivered::Acked))
                .await
                .is_ok()
            {
                break;
            }
        }
        return Err(explain(Some(&remote), error));
    }
    SockRef::from(&local).set_linger(None)?;
    // Wait for the peer's ACK, so that the connection counts toward `--max-connections` until its
    // data is delivered.
    remote.wait_delivered(Delivered::Acked).await?;
    remote.set_linger(None)
}

/// Returns whether the connection has failed because its other end is gone, and not by a reset.
fn has_died(remote: &Stream) -> bool {
    remote.failure().is_some() && matches!(remote.info().reset_code, None | Some(RUN_ENDED))
}

/// Reads what the program writes for a dead peer, because it may not read while its write blocks.
async fn discard_after_death(local: &TcpStream, remote: &Stream, flow: &Flow) -> Infallible {
    if remote.failed().await.is_ok() && has_died(remote) {
        while local.readable().await.is_ok() {
            tokio::task::coop::consume_budget().await;
            match local.try_read_buf(&mut Vec::with_capacity(BUFFER_BYTES)) {
                Ok(len @ 1..) => _ = flow.held.fetch_add(len, Relaxed),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                _ => break,
            }
        }
    }
    std::future::pending().await
}

/// Replaces `error` with the server's reason if the server has refused the connection.
pub(super) fn explain(remote: Option<&Stream>, error: io::Error) -> io::Error {
    if let Some(text) = remote.and(reason(&error)).and_then(crate::explain::outage) {
        return io::Error::new(ErrorKind::TimedOut, text);
    }
    let failure = remote.and_then(Stream::failure);
    let code = match reason(&error) {
        Some(CloseReason::Reset(code)) => Some(code.get()),
        // The texts below are for the peer's resets.
        _ if matches!(failure, Some(CloseReason::Aborted(_))) => return error,
        _ => remote.and_then(|it| it.info().reset_code),
    };
    let why = match code {
        Some(AT_LIMIT) => "the tunnel server is at its --max-connections",
        Some(NO_TARGET) => "the tunnel server cannot connect to its --to address",
        Some(UNKNOWN_TARGET) => "the tunnel server has no such --to; the names must be the same",
        Some(UNKNOWN_PORT) => "the tunnel server has no such --listen with this key as its --owner",
        Some(REPLACED) => "another client has taken over the server's port",
        Some(BAD_REQUEST) => "the tunnel server does not understand the request",
        Some(RUN_ENDED) => "another client has a copy of this one's state directory and host name",
        Some(KEY_REMOVED) => KEY_REMOVED_TEXT,
        // A stream reports its failure only once, and the other direction may have received it.
        _ => {
            return match failure {
                Some(why) if reason(&error).is_none() => {
                    explain(remote, io::Error::new(why.kind(), why))
                }
                _ => error,
            };
        }
    };
    io::Error::new(ErrorKind::ConnectionRefused, why)
}

/// One direction of a connection.
#[derive(Default)]
struct Flow {
    /// The bytes that were read, but not written.
    held: AtomicUsize,
    /// Whether the end of the stream was passed on.
    has_fin: AtomicBool,
}

impl Flow {
    /// Returns the bytes that closing `local` now would keep from a program that is still connected.
    fn left_for_program(&self, remote: &Stream, local: &TcpStream) -> u64 {
        if local.peer_addr().is_err() {
            return 0;
        }
        let is_reset = SockRef::from(local).linger().is_ok_and(|it| it.is_some());
        let queued = is_reset.then(|| backlog::queued(local)).flatten();
        let queued = (queued.unwrap_or(0)).saturating_sub(self.has_fin.load(Relaxed).into());
        remote.info().bytes_unread + self.held.load(Relaxed) as u64 + u64::from(queued)
    }

    /// Returns the bytes that the peer has not acknowledged, unless it has refused them by a reset.
    fn left_for_peer(&self, local: &TcpStream, remote: &Stream) -> u64 {
        if let Some(CloseReason::Reset(_) | CloseReason::ReadSideGone) = remote.failure() {
            return 0;
        }
        let info = remote.info();
        let unacked = info.bytes_written.saturating_sub(info.bytes_acked);
        backlog::unread(local) + unacked + self.held.load(Relaxed) as u64
    }
}

/// Logs what one direction leaves undelivered, from the first address for the second. It does so
/// when it is dropped, because the end of a drain cancels the connection's task.
struct Loss<F: Fn() -> u64>([Option<SocketAddr>; 2], F);

impl<F: Fn() -> u64> Drop for Loss<F> {
    fn drop(&mut self) {
        if let bytes @ 1.. = self.1() {
            let name =
                |it: Option<SocketAddr>| it.map_or("a lost peer".into(), |it| it.to_string());
            let [from, to] = self.0.map(name);
            log(format_args!(
                "warning: dropped {bytes} bytes from {from} for {to}"
            ));
        }
    }
}

/// The state shared by the two directions of a connection.
#[derive(Default)]
struct State {
    one_has_ended: AtomicBool,
    /// A write may have taken the error that a read would otherwise report.
    write_has_failed: AtomicBool,
}

impl State {
    /// Copies data from `from` to `to`. Returns once both directions of the connection have ended,
    /// or `from` has failed.
    async fn direction<To: Socket>(
        &self,
        from: &impl Socket,
        (to, flow): (&To, &Flow),
        mut throttle: Option<Throttle<'_>>,
    ) -> io::Result<()> {
        let written = loop {
            from.ready(Interest::READABLE).await?;
            // Allocate only once the socket is readable, so that an idle connection holds no
            // buffer.
            let mut data = Vec::with_capacity(BUFFER_BYTES);
            match from.try_read(&mut data) {
                // A socket reports its error only once. If a failed write has already reported the
                // error, a read returns 0 as if the stream had ended normally.
                Ok(0) if self.write_has_failed.load(Relaxed) => {
                    return Err(ErrorKind::ConnectionReset.into());
                }
                Ok(0) => {
                    break to
                        .shutdown_write()
                        .map(|()| flow.has_fin.store(true, Relaxed));
                }
                Ok(len) => _ = flow.held.fetch_add(len, Relaxed),
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            }
            if let Err(error) = write_all(from, (to, flow), &data).await? {
                break Err(error);
            }
            if let Some(throttle) = &mut throttle {
                throttle.on_forwarded(data.len()).await?;
            }
        };
        if written.as_ref().is_err_and(To::may_be_only_report) {
            self.write_has_failed.store(true, Relaxed);
        }
        if self.one_has_ended.swap(true, Relaxed) {
            return written;
        }
        from.failed().await?;
        Err(ErrorKind::ConnectionReset.into())
    }
}

/// Writes all of `data`, which was read from `from`, to `to`.
///
/// Returns `Ok(Err(_))` if a write to `to` fails. Returns `Err(_)` if the whole connection must be
/// aborted. That happens if `from` has failed and `to` has stalled, or
/// if waiting for `to` to become writable fails.
async fn write_all(
    from: &impl Socket,
    (to, flow): (&impl Socket, &Flow),
    mut data: &[u8],
) -> io::Result<io::Result<()>> {
    while !data.is_empty() {
        tokio::task::coop::consume_budget().await;
        match to.try_write(data) {
            Ok(len) => {
                flow.held.fetch_sub(len, Relaxed);
                data = &data[len..];
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => tokio::select! {
                ready = to.ready(Interest::WRITABLE) => ready.map(drop)?,
                () = async { _ = from.failed().await; to.stalled(from.stall_limit()).await } => {
                    return Err(ErrorKind::ConnectionReset.into());
                }
            },
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(()))
}

/// The methods that the two stream types have in common.
trait Socket: Sync {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send;
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize>;
    fn try_write(&self, data: &[u8]) -> io::Result<usize>;
    fn shutdown_write(&self) -> io::Result<()>;

    /// Whether this error of a write may be the socket's only report of its failure.
    fn may_be_only_report(_: &io::Error) -> bool {
        true
    }

    /// Returns how long the data of this failed socket waits for a reader.
    fn stall_limit(&self) -> Duration {
        STALL
    }

    /// Returns once the socket's peer has taken no data for `limit`.
    fn stalled(&self, limit: Duration) -> impl Future<Output = ()> + Send {
        sleep(limit)
    }

    /// Waits for an error, such as a reset, without reading.
    fn failed(&self) -> impl Future<Output = io::Result<()>> + Send {
        async { self.ready(Interest::ERROR).await.map(drop) }
    }
}

impl Socket for TcpStream {
    async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        self.ready(interest).await
    }

    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.try_read_buf(buffer)
    }

    fn try_write(&self, data: &[u8]) -> io::Result<usize> {
        self.try_write(data)
    }

    fn shutdown_write(&self) -> io::Result<()> {
        SockRef::from(self).shutdown(Shutdown::Write)
    }

    async fn stalled(&self, limit: Duration) {
        // The socket becomes writable only after a third of its buffer has left.
        let mut before = None;
        while before.replace(backlog::queued(self)) != before {
            sleep(limit).await;
        }
    }

    /// On Windows, mio reports a reset only as a closed write side. tokio cannot wait for that
    /// while the socket is writable.
    #[cfg(windows)]
    async fn failed(&self) -> io::Result<()> {
        while !self.ready(Interest::WRITABLE).await?.is_write_closed() {
            sleep(STALL).await;
        }
        Ok(())
    }
}

impl Socket for Stream {
    async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        self.ready(interest).await
    }

    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.try_read_buf(buffer)
    }

    fn try_write(&self, data: &[u8]) -> io::Result<usize> {
        unless_failed(self).and_then(|()| self.try_write(data))
    }

    fn shutdown_write(&self) -> io::Result<()> {
        unless_failed(self).and_then(|()| self.blocking().shutdown(Shutdown::Write))
    }

    /// The error of [`unless_failed`] is a bare kind, and has taken no report from the stream.
    fn may_be_only_report(error: &io::Error) -> bool {
        error.get_ref().is_some()
    }

    /// The program of a dead peer did not ask for a reset, and may count on the data that was
    /// acknowledged. A slow reader's window stays closed until it has read hundreds of kilobytes,
    /// so that data waits as long as it would for a silent peer, which `--outage` sets.
    fn stall_limit(&self) -> Duration {
        let outage = self.user_timeout().ok().flatten();
        outage.filter(|_| has_died(self)).unwrap_or(STALL)
    }
}

/// Leaves the report of a failure to the reads, which can then tell whether the stream is complete.
fn unless_failed(remote: &Stream) -> io::Result<()> {
    (remote.failure()).map_or(Ok(()), |_| Err(ErrorKind::BrokenPipe.into()))
}

#[cfg(test)]
mod tests {
    use aqueduct::Config;
    use aqueduct_secure::{PrivateKey, Security};
    use aqueduct_testkit::relay::{Impairments, Relay};
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn refusal_is_explained_after_a_read_has_taken_the_error() {
        let [server, client] = [(); 2].map(|()| PrivateKey::generate().unwrap());
        let config = |key| Config::new().with_security(Security::new(key, [server.public_key()]));
        let listener = aqueduct::Listener::bind_with("127.0.0.1:0", &config(&server)).unwrap();
        let address = listener.local_addr().unwrap();
        // The delay lets the connect return before the refusal arrives.
        let relay = Relay::start(
            address,
            Impairments {
                delay: Duration::from_millis(200),
                ..Impairments::default()
            },
        );
        let mut remote = Stream::connect_with(relay.local_addr(), &config(&client))
            .await
            .unwrap();
        remote.read_u8().await.unwrap_err();

        let error = explain(Some(&remote), remote.shutdown_write().unwrap_err());
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);
        assert!(error.to_string().contains("does not allow"), "{error}");
    }
}
