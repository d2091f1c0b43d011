//! The Unix sockets through which processes share a port.
//!
//! Their names are abstract, so they belong to a network namespace, as the port does, and vanish
//! with their process. Any user can connect to such a name, so both sides check the other's user.

use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aqueduct_proto::limits::SLAB_BYTES;
use nix::sys::socket::{getsockopt, sockopt};
use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recv, recvmsg, sendmsg,
};
use socket2::{Domain, SockAddr, Socket, Type};

use super::message::{HEADER_MAX, Message};

/// The most processes that can offer one address at a time. A successor tries every slot.
pub(super) const OFFERS_MAX: usize = 32;
/// The length of the longest message, which holds a whole receive batch.
pub(crate) const MESSAGE_MAX: usize = HEADER_MAX + SLAB_BYTES;
/// The most sockets in a message. It exceeds the number of shards that an endpoint can have.
const SOCKETS_MAX: usize = 128;
/// How long each step of a takeover waits for the other process.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The requested send buffer size. Packets that do not fit are dropped, as by a full UDP socket.
const BUFFER_BYTES: usize = 4 << 20;
/// The default of `kernel.overflowuid`.
const OVERFLOW_UID: u32 = 65_534;

fn open() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::SEQPACKET, None)
}

fn name(local: SocketAddr, suffix: impl std::fmt::Display) -> io::Result<SockAddr> {
    SockAddr::unix(format!("\0aqueduct/{local}/{suffix}"))
}

/// The exclusive right to take over an address, and to listen on it beside predecessors.
#[derive(Debug)]
pub(super) struct Lock {
    _bound: Socket,
}

impl Lock {
    /// Fails with `AddrInUse` if the lock is held.
    pub(super) fn take(local: SocketAddr) -> io::Result<Lock> {
        let socket = open()?;
        socket.bind(&name(local, "lock")?)?;
        Ok(Lock { _bound: socket })
    }
}

/// The socket on which a process waits for successors.
#[derive(Debug)]
pub(crate) struct Offer {
    socket: Socket,
    is_closed: AtomicBool,
}

impl Offer {
    /// Listens in the first free slot of `local`.
    pub(super) fn bind(local: SocketAddr) -> io::Result<Offer> {
        let socket = open()?;
        for slot in 0..OFFERS_MAX {
            match socket.bind(&name(local, slot)?) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
                bound => bound?,
            }
            socket.listen(16)?;
            let is_closed = AtomicBool::new(false);
            return Ok(Offer { socket, is_closed });
        }
        let why = format!("{OFFERS_MAX} earlier listeners still have connections");
        Err(io::Error::other(why))
    }

    /// Waits for a connection. Returns `None` unless it is a valid request from the same user.
    pub(crate) fn accept(&self) -> io::Result<Option<Channel>> {
        let channel = Channel(self.socket.accept()?.0);
        let is_valid = channel.prepare().is_ok()
            && matches!(channel.receive(&mut [0; HEADER_MAX]), Ok(Message::Request));
        Ok(is_valid.then_some(channel))
    }

    /// Refuses further connections, and makes a blocked [`Offer::accept`] fail.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        // This cannot fail for a Unix socket.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

/// A connection between a predecessor and a successor.
#[derive(Debug)]
pub(crate) struct Channel(Socket);

impl Channel {
    /// Connects to the offer in this slot. Returns `None` if the slot is free.
    pub(super) fn connect(local: SocketAddr, slot: usize) -> io::Result<Option<Channel>> {
        let channel = Channel(open()?);
        channel.0.set_write_timeout(Some(STEP_TIMEOUT))?;
        match channel.0.connect(&name(local, slot)?) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(None),
            connected => connected?,
        }
        channel.prepare()?;
        Ok(Some(channel))
    }

    fn prepare(&self) -> io::Result<()> {
        // A peer in another PID namespace has the PID 0, which the type of rustix cannot hold.
        check_user(getsockopt(&self.0, sockopt::PeerCredentials)?.uid())?;
        self.0.set_send_buffer_size(BUFFER_BYTES)?;
        self.0.set_write_timeout(Some(STEP_TIMEOUT))?;
        self.0.set_read_timeout(Some(STEP_TIMEOUT))
    }

    /// Ends the takeover, so that receiving no longer times out.
    pub(crate) fn clear_timeout(&self) -> io::Result<()> {
        self.0.set_read_timeout(None)
    }

    /// Makes receiving fail on both sides.
    pub(super) fn close(&self) {
        // This cannot fail for a Unix socket.
        let _ = self.0.shutdown(Shutdown::Both);
    }

    /// Sends a message, and waits up to [`STEP_TIMEOUT`] for space.
    pub(crate) fn send(&self, message: &Message<'_>) -> io::Result<()> {
        let mut control = SendAncillaryBuffer::default();
        self.send_with(message, &mut control, SendFlags::empty())
    }

    /// Sends a message if there is space.
    pub(super) fn try_send(&self, message: &Message<'_>) -> io::Result<()> {
        let mut control = SendAncillaryBuffer::default();
        self.send_with(message, &mut control, SendFlags::DONTWAIT)
    }

    pub(super) fn send_sockets(&self, sockets: &[Arc<UdpSocket>]) -> io::Result<()> {
        let sockets = Vec::from_iter(sockets.iter().map(AsFd::as_fd));
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(&sockets)) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.send_with(&Message::Sockets, &mut control, SendFlags::DONTWAIT)
    }

    fn send_with(
        &self,
        message: &Message<'_>,
        control: &mut SendAncillaryBuffer<'_, '_, '_>,
        flags: SendFlags,
    ) -> io::Result<()> {
        let (header, payload) = message.encode();
        let slices = [IoSlice::new(&header), IoSlice::new(payload)];
        retry_on_intr(|| sendmsg(&self.0, &slices, control, flags | SendFlags::NOSIGNAL))?;
        Ok(())
    }

    /// Waits for a message. Fails with `UnexpectedEof` once the channel is closed.
    pub(crate) fn receive<'b>(&self, buffer: &'b mut [u8]) -> io::Result<Message<'b>> {
        self.receive_with(buffer, RecvFlags::empty())
    }

    /// Like [`Channel::receive`], but fails with `WouldBlock` instead of waiting.
    pub(super) fn try_receive<'b>(&self, buffer: &'b mut [u8]) -> io::Result<Message<'b>> {
        self.receive_with(buffer, RecvFlags::DONTWAIT)
    }

    fn receive_with<'b>(&self, buffer: &'b mut [u8], flags: RecvFlags) -> io::Result<Message<'b>> {
        let (len, _) = retry_on_intr(|| recv(&self.0, &mut *buffer, flags))?;
        decode(&buffer[..len])
    }

    /// Waits until a message can be received. Returns false once the channel is closed.
    pub(super) fn wait(&self) -> bool {
        let peeked = retry_on_intr(|| recv(&self.0, &mut [0], RecvFlags::PEEK));
        peeked.is_ok_and(|(len, _)| len > 0)
    }

    pub(super) fn receive_sockets(&self) -> io::Result<Vec<OwnedFd>> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let (mut header, flags) = ([0; HEADER_MAX], RecvFlags::CMSG_CLOEXEC);
        let mut slices = [IoSliceMut::new(&mut header)];
        let received = retry_on_intr(|| recvmsg(&self.0, &mut slices, &mut control, flags))?;
        if received.flags.contains(ReturnFlags::CTRUNC) {
            return Err(rustix::io::Errno::MFILE.into());
        }
        match (decode(&header[..received.bytes])?, control.drain().next()) {
            (Message::Sockets, Some(RecvAncillaryMessage::ScmRights(all))) => Ok(all.collect()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

fn check_user(uid: u32) -> io::Result<()> {
    let why = if uid != rustix::process::geteuid().as_raw() {
        "it belongs to another user"
    } else if may_be_unmapped(uid) {
        "its user cannot be identified, because unmapped users have the same ID as this process"
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

/// Whether `uid` also stands for the users that this user namespace does not map
/// (user_namespaces(7)). An unreadable map counts as incomplete.
fn may_be_unmapped(uid: u32) -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let overflow = read("/proc/sys/kernel/overflowuid").trim().parse();
    let length = |range: &str| range.split_whitespace().nth(2)?.parse::<u64>().ok();
    let mapped = || {
        read("/proc/self/uid_map")
            .lines()
            .filter_map(length)
            .sum::<u64>()
    };
    uid == overflow.unwrap_or(OVERFLOW_UID) && mapped() < u32::MAX.into()
}

fn decode(bytes: &[u8]) -> io::Result<Message<'_>> {
    if bytes.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Message::decode(bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_per_address_are_bounded() {
        let port = UdpSocket::bind("127.0.0.1:0").unwrap();
        let local = port.local_addr().unwrap();
        let mut offers = Vec::from_iter((0..OFFERS_MAX).map(|_| Offer::bind(local).unwrap()));
        Offer::bind(local).unwrap_err();
        offers.swap_remove(3);
        Offer::bind(local).unwrap();
    }
}
