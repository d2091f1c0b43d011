//! One TCP connection, with the bytes that its socket has not taken yet.
//!
//! Invariant: packets are queued and dropped whole, so the stream stays in frame.

use std::io;
use std::net::SocketAddr;

use aqueduct_proto::connection::{Carrier, LinkId, LinkState, PathClass};
use aqueduct_proto::limits::BATCH_BYTES_MAX;
use aqueduct_proto::wire::framing::{self, Deframer, PREFIX};
use aqueduct_proto::wire::{Batch, Meta};

use crate::runtime::sys::tcp::TcpSocket;
use crate::runtime::sys::{Mutex, MutexGuard, Registry, Token, lock};

/// Packets are dropped while this much is queued. Data stops at the first queued byte, so only the
/// ACKs for a peer that never reads can reach the limit.
const QUEUED_MAX: usize = 2 * BATCH_BYTES_MAX;
/// Half of the largest send buffer that Linux gives a socket by default.
const LARGE_FLIGHT: u64 = 2 << 20;
/// The unsent limit changes in steps of this size, because each change is a system call.
const UNSENT_STEP: u64 = 256 << 10;
/// An unsent limit that exceeds any send buffer.
const UNSENT_ALL: u32 = 1 << 30;

/// A TCP connection that carries packets.
#[derive(Debug)]
pub(crate) struct TcpLink {
    pub(crate) token: Token,
    pub(crate) remote: SocketAddr,
    pub(crate) carrier: Carrier,
    /// The local address, if a listener has accepted the link.
    accepted_at: Option<SocketAddr>,
    sender: Mutex<Sender>,
    /// Only the event loop takes this lock, and it does so before any other.
    deframer: Mutex<Option<Deframer>>,
}

#[derive(Debug)]
struct Sender {
    socket: TcpSocket,
    stage: Stage,
    queued: Vec<u8>,
    has_sent_prefix: bool,
    /// What was last added to the socket's limit on unsent bytes.
    extra_unsent: u32,
    /// The error of the first failed write, which reads no longer report.
    error: Option<io::ErrorKind>,
    /// The link is finishing because its connection has failed, so its last packet may be an RST.
    has_reset: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Connecting,
    Open,
    /// The connection has ended. The queue drains, and the peer's remaining bytes are discarded. To
    /// close with unread bytes would send a reset, and lose what the kernel has not sent.
    Finishing,
    /// A write has failed. The packets that arrived before can still be read.
    Broken,
}

impl TcpLink {
    pub(super) fn outgoing(
        token: Token,
        socket: TcpSocket,
        remote: SocketAddr,
        id: LinkId,
    ) -> Self {
        TcpLink {
            carrier: Carrier::Link(id),
            ..TcpLink::new(token, socket, remote, None)
        }
    }

    pub(super) fn accepted(token: Token, socket: TcpSocket, from: SocketAddr) -> io::Result<Self> {
        let local = socket.local_addr()?;
        Ok(TcpLink::new(token, socket, from, Some(local)))
    }

    fn new(token: Token, socket: TcpSocket, remote: SocketAddr, at: Option<SocketAddr>) -> Self {
        TcpLink {
            token,
            remote,
            carrier: Carrier::Accepted,
            accepted_at: at,
            sender: Mutex::new(Sender {
                socket,
                stage: at.map_or(Stage::Connecting, |_| Stage::Open),
                queued: Vec::new(),
                has_sent_prefix: false,
                extra_unsent: 0,
                error: None,
                has_reset: false,
            }),
            deframer: Mutex::new(None),
        }
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.accepted_at.is_some()
    }

    /// Returns the metadata of the link's packets.
    pub(crate) fn meta(&self) -> Meta {
        Meta {
            from: self.remote,
            to_ip: self.accepted_at.map(|local| local.ip()),
            ecn: None,
        }
    }

    pub(super) fn register(&self, registry: &Registry) -> io::Result<()> {
        lock(&self.sender).socket.register(registry, self.token)
    }

    /// Requests another event, because the socket may hold more than was read.
    pub(crate) fn rearm(&self, registry: &Registry) -> io::Result<()> {
        lock(&self.sender).socket.rearm(registry, self.token)
    }

    /// Returns the socket of a link from which nothing has been read.
    pub(crate) fn into_socket(self, registry: &Registry) -> io::Result<TcpSocket> {
        let sender = self.sender.into_inner();
        let mut socket = sender.unwrap_or_else(|it| it.into_inner()).socket;
        socket.deregister(registry)?;
        Ok(socket)
    }

    pub(crate) fn is_connecting(&self) -> bool {
        lock(&self.sender).stage == Stage::Connecting
    }

    /// Returns the local address if the socket has now connected.
    pub(crate) fn poll_connect(&self) -> io::Result<Option<SocketAddr>> {
        let mut sender = lock(&self.sender);
        let local = sender.socket.poll_connect()?;
        if local.is_some() {
            sender.stage = Stage::Open;
        }
        Ok(local)
    }

    /// Adapts the socket to `flight` unacknowledged bytes.
    pub(crate) fn set_flight(&self, flight: u64) {
        let (mut sender, extra) = (lock(&self.sender), extra_unsent(flight));
        let is_limited = !PathClass::of(self.remote).is_loopback();
        if sender.stage == Stage::Open && is_limited && sender.extra_unsent != extra {
            sender.extra_unsent = extra;
            sender.socket.raise_unsent_limit(extra);
        }
    }

    pub(crate) fn state(&self) -> LinkState {
        let sender = lock(&self.sender);
        match sender.stage == Stage::Open && sender.queued.is_empty() {
            true => LinkState::Writable,
            false => LinkState::Full,
        }
    }

    /// Sends a batch, and queues what the socket does not take.
    pub(crate) fn send(&self, batch: &Batch) {
        let mut sender = lock(&self.sender);
        if sender.stage != Stage::Open || sender.queued.len() >= QUEUED_MAX {
            return;
        }
        let needed = PREFIX.len() + batch.bytes().len() + 2 * batch.len();
        sender.queued.reserve_exact(needed);
        if !std::mem::replace(&mut sender.has_sent_prefix, true) {
            sender.queued.extend_from_slice(&PREFIX);
        }
        for packet in batch.datagrams() {
            framing::encode(packet, &mut sender.queued);
        }
        sender.write();
    }

    /// Sends the queued bytes. Returns true if that has emptied the queue.
    pub(crate) fn flush(&self) -> bool {
        let mut sender = lock(&self.sender);
        let had_any = !sender.queued.is_empty();
        if had_any {
            sender.write();
        }
        had_any && sender.queued.is_empty()
    }

    /// Starts an orderly close. Returns false if the link has nothing to deliver.
    pub(super) fn finish(&self, has_failed: bool) -> bool {
        let mut sender = lock(&self.sender);
        if sender.stage == Stage::Open && sender.has_sent_prefix {
            (sender.stage, sender.has_reset) = (Stage::Finishing, has_failed);
            // The kernel delivers what it has taken even after an exit.
            sender.socket.raise_unsent_limit(UNSENT_ALL);
            sender.write();
        }
        sender.stage == Stage::Finishing
    }

    pub(crate) fn is_finishing(&self) -> bool {
        lock(&self.sender).stage == Stage::Finishing
    }

    pub(super) fn is_resetting(&self) -> bool {
        let sender = lock(&self.sender);
        sender.stage == Stage::Finishing && sender.has_reset
    }

    pub(crate) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        lock(&self.sender).socket.read(buffer)
    }

    /// Returns why a read has returned 0: `UnexpectedEof` for a FIN, or else the socket's error.
    pub(crate) fn end_of_stream(&self) -> io::ErrorKind {
        match lock(&self.sender).error {
            // A reset that follows a FIN causes `EPIPE`.
            None | Some(io::ErrorKind::BrokenPipe) => io::ErrorKind::UnexpectedEof,
            Some(error) => error,
        }
    }

    pub(crate) fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        lock(&self.sender).socket.peek(buffer)
    }

    /// Locks the state of the incoming stream, which is `None` until the first read.
    pub(crate) fn deframer(&self) -> MutexGuard<'_, Option<Deframer>> {
        lock(&self.deframer)
    }
}

/// Returns how many more unsent bytes than usual the kernel must hold for this flight.
///
/// Linux wakes a writer only when a third of the send buffer is free. On a fast, lossy path the
/// unacknowledged data exceeds the rest, so the usual limit would run dry before each wakeup.
fn extra_unsent(flight: u64) -> u32 {
    match flight < LARGE_FLIGHT {
        true => 0,
        false => u32::try_from(flight / 3 / UNSENT_STEP * UNSENT_STEP).unwrap_or(UNSENT_ALL),
    }
}

impl Sender {
    /// Writes until the queue is empty or the socket is full, in which case an event will follow.
    fn write(&mut self) {
        let mut sent = 0;
        while sent < self.queued.len() {
            match self.socket.write(&self.queued[sent..]) {
                Ok(count @ 1..) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.queued.drain(..sent);
                    return;
                }
                failed => {
                    self.error = self.error.or(failed.err().map(|it| it.kind()));
                    (self.stage, sent) = (Stage::Broken, self.queued.len());
                }
            }
        }
        self.queued = Vec::new();
        if self.stage == Stage::Finishing && self.socket.shutdown_write().is_err() {
            self.stage = Stage::Broken;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use aqueduct_proto::congestion::Congestion;
    use aqueduct_testkit::wait::eventually;

    use super::*;
    use crate::runtime::sys::socket::{Socket, SocketOptions};
    use crate::runtime::sys::tcp::Settings;

    fn connect() -> (TcpLink, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let udp = Socket::open(&SocketOptions::toward(to, 1 << 16)).unwrap();
        let settings = Settings::of(&udp, &Congestion::Auto).unwrap();
        let socket = TcpSocket::connect(&settings, None, to).unwrap();
        let (link, peer) = (
            TcpLink::outgoing(Token(1), socket, to, LinkId::First),
            listener.accept().unwrap().0,
        );
        eventually("it connects", || link.poll_connect().unwrap().is_some());
        (link, peer)
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn write_does_not_hide_a_reset() {
        for (has_unread, expected) in [
            (true, io::ErrorKind::ConnectionReset),
            (false, io::ErrorKind::UnexpectedEof),
        ] {
            let ((link, peer), mut batch) = (connect(), Batch::new());
            batch.room(100).unwrap().fill(7);
            batch.push(100);
            if has_unread {
                link.send(&batch);
                peer.peek(&mut [0]).unwrap();
            }
            drop(peer);
            eventually("a write fails", || {
                link.send(&batch);
                lock(&link.sender).stage == Stage::Broken
            });
            assert_eq!(link.read(&mut [0]).unwrap(), 0);
            assert_eq!(link.end_of_stream(), expected);
        }
    }

    /// The flight includes the unsent bytes, so a high limit must not sustain itself.
    #[test]
    fn unsent_limit_follows_the_flight() {
        let settled = |on_path: u64, extra: u32| {
            (0..20).fold(extra, |it, _| extra_unsent(on_path + u64::from(it)))
        };
        assert!((1 << 20..=3 << 19).contains(&settled(3 << 20, 0)));
        assert_eq!(settled(1 << 20, 4 << 20), 0);
    }

    #[test]
    fn unread_link_queues_bounded_bytes() {
        let (link, mut peer) = connect();
        let mut batch = Batch::new();
        while let Some(room) = batch.room(4_001) {
            room.fill(7);
            batch.push(4_001);
        }
        for _ in 0..1_000 {
            link.send(&batch);
            assert!(lock(&link.sender).queued.capacity() <= 192 << 10);
        }
        assert_eq!(link.state(), LinkState::Full);

        // Whole packets were dropped, and the partly written one is completed.
        let reader = std::thread::spawn(move || {
            let mut stream = Vec::new();
            peer.read_to_end(&mut stream).map(|_| stream)
        });
        assert!(link.finish(false));
        eventually("it drains", || link.flush() || reader.is_finished());
        let (mut stream, mut deframer) = (reader.join().unwrap().unwrap(), Deframer::default());
        let result = deframer.feed(&mut stream, |packet| assert_eq!(packet, [7; 4_001]));
        assert_eq!((result, deframer.memory()), (Ok(()), 0));
    }
}
