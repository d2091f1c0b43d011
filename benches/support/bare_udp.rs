//! Plain UDP without reliability, as an upper bound for any transport built on it.
//!
//! In a bulk transfer, each datagram carries a connection number, an offset and optionally a
//! CRC-32. They are sent 44 per system call with GSO, and received with GRO. By default the payload
//! is sent by scatter-gather and verified in the receive buffer. The `copy` mode adds one copy on
//! each side, which any transport with a stream's `read` and `write` needs.
//!
//! The server periodically acknowledges its byte count, and the client keeps at most [`WINDOW`]
//! bytes unacknowledged. Otherwise the kernel would drop most datagrams. Lost data is neither
//! retransmitted nor counted.
//!
//! A ping-pong sends one datagram each way. Both sides either block or busy-poll.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::sockopt::UdpGroSegment;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt,
};
use nix::time::{ClockId, clock_gettime};

use crate::carrier::Carrier;
use crate::pattern::Pattern;
use crate::statistics::nanos;
use crate::works::{Bulk, round_trips, wide, wrong};
use crate::{now, peer};

/// A UDP payload size that fits in an Ethernet frame, with space for tunnel headers.
const DATAGRAM: usize = 1_452;
/// The header length in bytes. The header holds the connection number, the offset, and a CRC-32 of
/// those two fields and the payload. The CRC field is zero if checksums are off.
const HEADER: usize = 20;
const CRC_AT: usize = 16;
/// The datagrams per system call, chosen to fit within the GSO limit of 64 KiB.
const BATCH: usize = 44;
/// The limit on unacknowledged bytes. It is well below the size of the receive buffer.
const WINDOW: u64 = 1 << 20;
/// The server sends an acknowledgement after receiving this many bytes.
const ANSWER_EVERY: u64 = 256 << 10;
/// A flag in the connection number that requests an immediate acknowledgement.
const ANSWER_NOW: u64 = 1 << 63;
/// After this time without an acknowledgement, the data in flight is considered lost.
const LOSS_TIMEOUT: Duration = Duration::from_millis(200);
/// The buffer size requested for both directions.
const SOCKET_BUFFER: usize = 4 << 20;
/// The buffer size for one GRO batch.
const RECEIVE: usize = 65_536;

/// The options of the bare UDP transport.
#[derive(Clone, Copy, Default)]
pub struct BareUdp {
    /// Computes and verifies a CRC-32 of each datagram.
    pub crc: bool,
    /// Copies the payload once more on each side.
    pub copy: bool,
    /// Sends each batch as one large datagram, as aqueduct does on loopback.
    pub whole: bool,
    /// Busy-polls instead of blocking.
    pub spin: bool,
}

/// Bare UDP on loopback, with the server for one workload.
pub enum Baseline {
    /// Serves bulk transfers.
    Bulk,
    /// Echoes each datagram.
    PingPong,
}

impl Baseline {
    fn bind() -> io::Result<Socket> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        let options = socket2::SockRef::from(&socket);
        options.set_recv_buffer_size(SOCKET_BUFFER)?;
        options.set_send_buffer_size(SOCKET_BUFFER)?;
        Socket::new(socket, false)
    }
}

impl Carrier for Baseline {
    fn name(&self) -> &'static str {
        "bare UDP"
    }

    fn serve(&self) -> io::Result<()> {
        let socket = Baseline::bind()?;
        peer::announce(socket.0.local_addr()?)?;
        match self {
            Baseline::Bulk => serve_bulk(BareUdp::default(), &socket),
            Baseline::PingPong => serve_ping_pong(&socket),
        }
    }

    fn bulk(&self, server: SocketAddr, number: u64, write: usize, total: u64) -> io::Result<Bulk> {
        let socket = Baseline::bind()?.connect(server)?;
        let mode = BareUdp {
            copy: true,
            ..BareUdp::default()
        };
        Ok(send_bulk(mode, socket, number, write, |sent| sent < total)?.0)
    }

    fn ping_pong(&self, server: SocketAddr, size: usize, count: u64) -> io::Result<Vec<u64>> {
        let socket = Baseline::bind()?.connect(server)?;
        socket.0.set_read_timeout(Some(Duration::from_secs(5)))?;
        round_trips(size, count, |message, answer| {
            socket.exchange(message, answer)
        })
    }

    fn connects(&self, _: SocketAddr, _: u64) -> io::Result<Option<Duration>> {
        Ok(None)
    }
}

/// Returns the CPU time of this process. The server needs it too often to read it from `/proc`.
fn cpu_time() -> io::Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)?.into())
}

/// A UDP socket that either blocks or busy-polls when receiving.
pub struct Socket(UdpSocket);

impl Socket {
    /// Enables GRO on `socket`. With `spin`, receives busy-poll instead of blocking.
    pub fn new(socket: UdpSocket, spin: bool) -> io::Result<Socket> {
        setsockopt(&socket, UdpGroSegment, &true)?;
        socket.set_nonblocking(spin)?;
        Ok(Socket(socket))
    }

    /// Connects the socket to `server`, and sets its read timeout.
    pub fn connect(self, server: SocketAddr) -> io::Result<Socket> {
        self.0.connect(server)?;
        self.0.set_read_timeout(Some(LOSS_TIMEOUT))?;
        Ok(self)
    }

    /// Sends `message` and fills `answer` with the response. A lost datagram is an error.
    pub fn exchange(&self, message: &[u8], answer: &mut [u8]) -> io::Result<()> {
        self.0.send(message)?;
        let begin = now();
        loop {
            match self.0.recv(answer) {
                Ok(length) if length == answer.len() => return Ok(()),
                Ok(_) => return Err(wrong("the response is truncated")),
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && begin.elapsed() < LOSS_TIMEOUT => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Receives one batch. Returns its sender, its total length and the size of its datagrams.
    fn receive(&self, buffer: &mut [u8]) -> io::Result<(SocketAddr, usize, usize)> {
        let begin = now();
        loop {
            match self.receive_once(buffer) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && begin.elapsed() < LOSS_TIMEOUT => {}
                outcome => return outcome,
            }
        }
    }

    fn receive_once(&self, buffer: &mut [u8]) -> io::Result<(SocketAddr, usize, usize)> {
        let mut into = [IoSliceMut::new(buffer)];
        let mut cmsgs = nix::cmsg_space!(i32);
        let fd = self.0.as_raw_fd();
        let got = recvmsg::<SockaddrIn>(fd, &mut into, Some(&mut cmsgs), MsgFlags::empty())?;
        let stride = got.cmsgs()?.find_map(|cmsg| match cmsg {
            ControlMessageOwned::UdpGroSegments(stride) => usize::try_from(stride).ok(),
            _ => None,
        });
        let from = got.address.map_or_else(
            || (Ipv4Addr::UNSPECIFIED, 0).into(),
            |from| SocketAddr::from((from.ip(), from.port())),
        );
        Ok((from, got.bytes, stride.unwrap_or(got.bytes).max(1)))
    }

    /// Sends the concatenated slices as datagrams of `size` bytes, using GSO.
    fn send(&self, slices: &[IoSlice<'_>], size: usize) -> io::Result<()> {
        let size = u16::try_from(size).expect("a datagram is small");
        let cmsgs = [ControlMessage::UdpGsoSegments(&size)];
        let fd = self.0.as_raw_fd();
        loop {
            match sendmsg::<()>(fd, slices, &cmsgs, MsgFlags::empty(), None) {
                Err(nix::errno::Errno::EAGAIN) => {}
                outcome => return Ok(outcome.map(drop)?),
            }
        }
    }
}

/// Returns the CRC-32 of a datagram's header and data, excluding the header's CRC field.
fn checksum(head: &[u8], data: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(data);
    hasher.finalize()
}

/// Serves bulk transfers forever. Each acknowledgement contains the connection number, the bytes
/// received, the number of corrupt datagrams and the CPU time in nanoseconds.
pub fn serve_bulk(mode: BareUdp, socket: &Socket) -> io::Result<()> {
    let pattern = Pattern::new();
    let mut buffer = vec![0; RECEIVE];
    let mut copied = vec![0; RECEIVE];
    let [mut current, mut bytes, mut wrong, mut answered] = [0; 4];
    loop {
        let (client, length, stride) = match socket.receive(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            outcome => outcome?,
        };
        let mut wanted = false;
        let mut copy_at = 0;
        for datagram in buffer[..length].chunks(stride) {
            let Some((connection, offset, mut data)) = parse(mode, datagram) else {
                wrong += 1;
                continue;
            };
            wanted |= connection & ANSWER_NOW != 0;
            let connection = connection & !ANSWER_NOW;
            if connection != current {
                [current, bytes, wrong, answered] = [connection, 0, 0, 0];
            }
            if mode.copy {
                let to = copy_at..copy_at + data.len();
                copied[to.clone()].copy_from_slice(data);
                copy_at = to.end;
                data = &copied[to];
            }
            bytes += wide(data.len());
            wrong += u64::from(!pattern.matches(connection, offset, data));
        }
        if wanted || bytes - answered >= ANSWER_EVERY {
            answered = bytes;
            let answer = [current, bytes, wrong, nanos(cpu_time()?)];
            let answer = answer.map(u64::to_be_bytes).concat();
            socket.0.send_to(&answer, client)?;
        }
    }
}

fn parse(mode: BareUdp, datagram: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (head, data) = datagram.split_at_checked(HEADER)?;
    let (connection, rest) = head.split_first_chunk()?;
    let (offset, crc) = rest.split_first_chunk()?;
    let crc = u32::from_be_bytes(crc.try_into().ok()?);
    if mode.crc && crc != checksum(&head[..CRC_AT], data) {
        return None;
    }
    let [connection, offset] = [connection, offset].map(|bytes| u64::from_be_bytes(*bytes));
    Some((connection, offset, data))
}

/// The contents of an acknowledgement from the server.
#[derive(Clone, Copy, Default)]
struct Answer {
    bytes: u64,
    wrong: u64,
    processor: Duration,
}

struct Client {
    mode: BareUdp,
    socket: Socket,
    connection: u64,
    pattern: Pattern,
    /// The send buffer. It holds only headers, or whole datagrams in `copy` mode.
    space: Vec<u8>,
    last_ack: Option<Answer>,
    /// The number of bytes considered lost.
    lost: u64,
}

/// Sends batches for as long as `wants_more` returns true for the number of bytes sent so far.
/// `write` is the maximum size of a batch in bytes. Returns the measurements and the number of
/// bytes sent.
pub fn send_bulk(
    mode: BareUdp,
    socket: Socket,
    connection: u64,
    write: usize,
    wants_more: impl Fn(u64) -> bool,
) -> io::Result<(Bulk, u64)> {
    let mut client = Client {
        mode,
        socket,
        connection,
        pattern: Pattern::new(),
        space: Vec::new(),
        last_ack: None,
        lost: 0,
    };
    let (begin, processor) = (now(), cpu_time()?);
    let mut first = None;
    let mut offset = 0;
    let mut has_more = true;
    while has_more {
        has_more = wants_more(offset);
        // Request ACKs for the first and last batch, to sample the server's CPU time at the start
        // and the end of the transfer.
        offset = client.send(offset, write, offset == 0 || !has_more)?;
        client.wait_for_acks(offset, WINDOW)?;
        first = first.or(client.last_ack.map(|answer| answer.processor));
    }
    client.wait_for_acks(offset, 0)?;
    let elapsed = begin.elapsed();
    let last = client.last_ack.unwrap_or_default();
    if last.wrong > 0 {
        return Err(wrong("a datagram arrived changed"));
    }
    let theirs = last.processor.saturating_sub(first.unwrap_or_default());
    let processor = cpu_time()? - processor + theirs;
    Ok((
        Bulk {
            arrived: last.bytes,
            elapsed,
            processor,
        },
        offset,
    ))
}

impl Client {
    /// Sends one batch starting at `offset`, and returns the offset of the next batch.
    fn send(&mut self, offset: u64, write: usize, answer_now: bool) -> io::Result<u64> {
        self.space.clear();
        let flag = if answer_now { ANSWER_NOW } else { 0 };
        let mut end = offset;
        let joined = if self.mode.whole { BATCH } else { 1 };
        let payload = write.min(joined * DATAGRAM - HEADER);
        let (size, count) = (payload + HEADER, (write / payload).min(BATCH / joined));
        for _ in 0..count {
            let data = self.pattern.slice(self.connection, end, payload);
            let mut head = [0; HEADER];
            head[..8].copy_from_slice(&(self.connection | flag).to_be_bytes());
            head[8..CRC_AT].copy_from_slice(&end.to_be_bytes());
            if self.mode.crc {
                let crc = checksum(&head[..CRC_AT], data);
                head[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
            }
            self.space.extend(head);
            if self.mode.copy {
                self.space.extend(data);
            }
            end += wide(payload);
        }
        if self.mode.copy {
            self.socket.send(&[IoSlice::new(&self.space)], size)?;
        } else {
            let mut slices = [IoSlice::new(&[]); 2 * BATCH];
            let mut from = offset;
            for (pair, head) in slices.chunks_mut(2).zip(self.space.chunks(HEADER)) {
                pair[0] = IoSlice::new(head);
                pair[1] = IoSlice::new(self.pattern.slice(self.connection, from, payload));
                from += wide(payload);
            }
            self.socket.send(&slices, size)?;
        }
        Ok(end)
    }

    /// Waits until at most `window` bytes are unacknowledged. `sent` is the total sent so far.
    fn wait_for_acks(&mut self, sent: u64, window: u64) -> io::Result<()> {
        let mut buffer = [0; 64];
        loop {
            let arrived = self.last_ack.map_or(0, |answer| answer.bytes);
            if sent.saturating_sub(arrived + self.lost) <= window {
                return Ok(());
            }
            match self.socket.receive(&mut buffer) {
                Ok((_, length, _)) => self.take(&buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.lost = sent.saturating_sub(arrived);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn take(&mut self, answer: &[u8]) {
        let mut numbers = answer
            .chunks_exact(8)
            .filter_map(|number| Some(u64::from_be_bytes(number.try_into().ok()?)));
        let mut next = || numbers.next().unwrap_or(0);
        let [connection, bytes, wrong, processor] = [next(), next(), next(), next()];
        if connection == self.connection {
            self.last_ack = Some(Answer {
                bytes,
                wrong,
                processor: Duration::from_nanos(processor),
            });
        }
    }
}

/// Echoes every datagram, forever.
pub fn serve_ping_pong(socket: &Socket) -> io::Result<()> {
    let mut buffer = vec![0; RECEIVE];
    loop {
        match socket.0.recv_from(&mut buffer) {
            Ok((length, client)) => drop(socket.0.send_to(&buffer[..length], client)?),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}
