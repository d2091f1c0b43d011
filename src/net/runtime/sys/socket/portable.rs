//! The socket for platforms other than Linux, built on `quinn-udp`.

#[cfg(any(test, feature = "_portable"))]
pub(super) mod emulation;

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use aqueduct_proto::drive::Buffer;
use aqueduct_proto::wire::{Ecn, Meta, Transmit};
use mio::event::Source;
use mio::{Interest, Registry, Token};
use quinn_udp::{EcnCodepoint, RecvMeta, UdpSocketState};
use socket2::SockRef;

use super::ports::PortUse;
use super::{
    Icmp, IcmpReport, RecvBatch, Remaining, SendFailure, SocketOptions, adopt_plain, open_plain,
};
use crate::runtime::sys::slabs::Slabs;
use crate::runtime::sys::{Mutex, lock};

#[cfg(unix)]
const EISCONN: i32 = libc::EISCONN;
#[cfg(not(unix))]
const EISCONN: i32 = 10_056;

/// A UDP socket.
#[derive(Debug)]
pub(crate) struct Socket {
    /// Dropped first, so that the port's last use is recorded before another socket can bind it.
    _port: PortUse,
    io: mio::net::UdpSocket,
    /// `None` where the system lacks the options for ECN and local addresses, as Wine does.
    pub(super) state: Option<UdpSocketState>,
    v4: bool,
    peer: Option<SocketAddr>,
    /// Whether sends omit the destination address, because the system rejects one on a connected
    /// socket, as macOS and the BSDs do.
    omits_address: AtomicBool,
    /// An ICMP error that a send or receive reported, until [`Socket::receive_error`] takes it.
    icmp: Mutex<Option<Icmp>>,
    #[cfg(any(test, feature = "_portable"))]
    pub(super) emulation: emulation::Emulation,
}

/// Receive buffers, which any number of sockets can share.
#[derive(Debug)]
pub(crate) struct Receiver {
    slabs: Slabs,
}

impl Receiver {
    pub(crate) fn new() -> Self {
        Receiver {
            slabs: Slabs::new(),
        }
    }

    /// Does nothing, because a call receives only one batch.
    pub(crate) fn select(&mut self, _index: usize) {}

    /// Returns the first `len` received bytes.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        self.slabs.bytes(len)
    }

    /// Returns the first `len` bytes that were received, for their connections.
    pub(crate) fn buffer(&mut self, len: usize) -> Buffer<'_> {
        self.slabs.buffer(len)
    }
}

impl Socket {
    pub(crate) fn open(options: &SocketOptions) -> io::Result<Self> {
        Ok(Self::new(open_plain(options)?, options.bind, options.peer))
    }

    /// Takes over a socket that is bound to `options.bind`.
    pub(crate) fn adopt(io: std::net::UdpSocket, options: &SocketOptions) -> io::Result<Self> {
        adopt_plain(&io, options)?;
        let peer = io.peer_addr().ok();
        Ok(Self::new(io, options.bind, peer))
    }

    fn new(io: std::net::UdpSocket, bind: SocketAddr, peer: Option<SocketAddr>) -> Self {
        let state = UdpSocketState::new((&io).into()).map_err(
            |error| aqueduct_proto::log!(DEBUG, %error, "using UDP without ECN or offload"),
        );
        // `quinn-udp` asks for timestamps, which leave a GRO batch no room for its ECN mark.
        #[cfg(any(target_os = "linux", target_os = "android"))]
        let _ = nix::sys::socket::setsockopt(
            &io,
            nix::sys::socket::sockopt::ReceiveTimestampns,
            &false,
        );
        Socket {
            _port: PortUse::new(io.local_addr().map_or(0, |it| it.port()), peer),
            io: mio::net::UdpSocket::from_std(io),
            state: state.ok(),
            v4: bind.is_ipv4(),
            peer,
            omits_address: AtomicBool::new(false),
            icmp: Mutex::default(),
            #[cfg(any(test, feature = "_portable"))]
            emulation: emulation::Emulation::from_env(),
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    /// Returns the socket, for reading its options.
    pub(crate) fn as_socket(&self) -> SockRef<'_> {
        SockRef::from(&self.io)
    }

    /// Returns the receive buffer size in the kernel's accounting, or 0 if it is unknown.
    pub(crate) fn receive_buffer(&self) -> usize {
        SockRef::from(&self.io).recv_buffer_size().unwrap_or(0)
    }

    /// Sets the TTL or hop limit of outgoing packets.
    pub(crate) fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        super::set_ttl(&SockRef::from(&self.io), self.v4, ttl)
    }

    /// Returns the TTL or hop limit of outgoing packets.
    pub(crate) fn ttl(&self) -> io::Result<u32> {
        super::ttl(&SockRef::from(&self.io), self.v4)
    }

    /// Like [`Socket::receive`], but adds the batch to `batches`.
    pub(crate) fn receive_several(
        &self,
        into: &mut Receiver,
        _most: usize,
        batches: &mut Vec<RecvBatch>,
    ) -> io::Result<Remaining> {
        batches.push(self.receive(into)?);
        Ok(Remaining::Unknown)
    }

    /// Receives one datagram or GRO batch.
    ///
    /// # Errors
    /// `WouldBlock` if there is none. The socket remains usable after any error.
    pub(crate) fn receive(&self, into: &mut Receiver) -> io::Result<RecvBatch> {
        if lock(&self.icmp).is_some() {
            // An earlier call stored an ICMP error. Failing here makes the event loop fetch it.
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let mut receive = || self.receive_into(into.slabs.space());
        #[cfg(any(test, feature = "_portable"))]
        let mut receive = || self.emulation.receive(self.peer.is_some(), &mut receive);
        let meta = receive().inspect_err(|error| self.record_icmp(error))?;
        Ok(RecvBatch {
            meta: Meta {
                from: meta.addr,
                to_ip: meta.dst_ip,
                ecn: meta.ecn.map(ecn),
            },
            len: meta.len,
            stride: meta.stride,
            truncated: false,
            drops: None,
        })
    }

    fn receive_into(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let mut metas = [RecvMeta::default()];
        if let Some(state) = &self.state {
            let mut slices = [IoSliceMut::new(buffer)];
            self.io
                .try_io(|| state.recv((&self.io).into(), &mut slices, &mut metas))?;
        } else {
            (metas[0].len, metas[0].addr) = self.io.recv_from(buffer)?;
            metas[0].stride = metas[0].len;
        }
        Ok(metas[0])
    }

    /// Records an ICMP error. Only a connected socket reveals which peer it concerns.
    fn record_icmp(&self, error: &io::Error) {
        if let Some(icmp) = self.peer.and(Icmp::of(error.kind())) {
            *lock(&self.icmp) = Some(icmp);
        }
    }

    /// Takes one ICMP error. These systems do not quote the packet that caused it.
    pub(crate) fn receive_error(&self, _into: &mut Receiver) -> Option<IcmpReport> {
        let error = lock(&self.icmp).take()?;
        Some(IcmpReport {
            to: self.peer?,
            quoted: 0,
            error: Some(error),
        })
    }

    /// Sends `bytes` in one call, as datagrams of `segment` bytes. The last one may be shorter.
    ///
    /// # Errors
    /// See [`SendFailure`]. On an error, nothing was sent.
    pub(crate) fn send(
        &self,
        to: &Transmit,
        bytes: &[u8],
        segment: usize,
    ) -> Result<(), SendFailure> {
        let batch = segment < bytes.len();
        let omits_address = self.omits_address.load(Ordering::Relaxed);
        let state = self.state.as_ref().filter(|_| !omits_address);
        let segments_max = state.map_or(1, UdpSocketState::max_gso_segments);
        if batch && bytes.len().div_ceil(segment.max(1)) > segments_max {
            return Err(SendFailure::Offload);
        }
        let is_to_peer = self.peer == Some(to.to);
        let sent = match state {
            Some(state) => self.send_message(state, to, bytes, batch.then_some(segment)),
            None if is_to_peer => self.io.send(bytes).map(drop),
            None => self.io.send_to(bytes, to.to).map(drop),
        };
        match sent {
            Ok(()) => Ok(()),
            Err(error)
                if state.is_some() && is_to_peer && error.raw_os_error() == Some(EISCONN) =>
            {
                self.omits_address.store(true, Ordering::Relaxed);
                self.send(to, bytes, segment)
            }
            Err(error) => {
                // Record only a closed port. "Host unreachable" may instead mean that this host has
                // lost its address.
                if Icmp::of(error.kind()) == Some(Icmp::PortUnreachable) {
                    self.record_icmp(&error);
                }
                Err(SendFailure::of(&error, batch))
            }
        }
    }

    fn send_message(
        &self,
        state: &UdpSocketState,
        to: &Transmit,
        contents: &[u8],
        segment_size: Option<usize>,
    ) -> io::Result<()> {
        #[cfg(any(test, feature = "_portable"))]
        self.emulation.send_to(self.peer.is_some())?;
        let message = quinn_udp::Transmit {
            destination: to.to,
            ecn: to.ecn.map(ecn_codepoint),
            contents,
            segment_size,
            src_ip: to.from_ip,
        };
        self.io
            .try_io(|| state.try_send((&self.io).into(), &message))
    }
}

impl Source for Socket {
    fn register(&mut self, registry: &Registry, token: Token, what: Interest) -> io::Result<()> {
        self.io.register(registry, token, what)
    }

    fn reregister(&mut self, registry: &Registry, token: Token, what: Interest) -> io::Result<()> {
        self.io.reregister(registry, token, what)
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.io.deregister(registry)
    }
}

fn ecn(mark: EcnCodepoint) -> Ecn {
    match mark {
        EcnCodepoint::Ect0 => Ecn::Ect0,
        EcnCodepoint::Ect1 => Ecn::Ect1,
        EcnCodepoint::Ce => Ecn::Ce,
    }
}

fn ecn_codepoint(mark: Ecn) -> EcnCodepoint {
    match mark {
        Ecn::Ect0 => EcnCodepoint::Ect0,
        Ecn::Ect1 => EcnCodepoint::Ect1,
        Ecn::Ce => EcnCodepoint::Ce,
    }
}
