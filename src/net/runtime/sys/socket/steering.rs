//! Steers packets among several sockets on one address, with `SO_REUSEPORT` and a BPF program.
//!
//! The first socket binds the address exclusively, so that a conflict with another program is still
//! detected. It then enables `SO_REUSEPORT` for the others. The BPF program selects a socket by the
//! same rule as [`steering_byte`](aqueduct_proto::wire::steering_byte).

use std::io;

use nix::libc::{sock_filter, sock_fprog};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::AttachReusePortCbpf;
use socket2::SockRef;

use super::Socket;

/// Classic BPF opcodes (linux/bpf_common.h) that load a byte or a word of the packet at offset `k`.
const LOAD_BYTE: u16 = 0x30;
const LOAD_WORD: u16 = 0x20;
/// Opcodes that replace the accumulator `a` with `a & k` or `a % k`.
const AND: u16 = 0x54;
const MOD: u16 = 0x94;
/// The opcode that skips `jf` instructions unless the accumulator equals `k`.
const JEQ: u16 = 0x15;
const RETURN: u16 = 0x16;

impl Socket {
    /// Allows other sockets to bind this socket's address.
    pub(crate) fn enable_reuse_port(&self) -> io::Result<()> {
        SockRef::from(&self.io).set_reuse_port(true)
    }

    /// Makes the kernel deliver each packet to its shard's socket. Sockets are numbered in bind
    /// order.
    pub(crate) fn steer(&self, count: usize) -> io::Result<()> {
        steer(&self.io, count)
    }
}

/// Like [`Socket::steer`], for the group that `socket` is in.
pub(super) fn steer(socket: &std::net::UdpSocket, count: usize) -> io::Result<()> {
    let mut filter = program(count.try_into().map_err(io::Error::other)?);
    let program = sock_fprog {
        len: filter.len().try_into().map_err(io::Error::other)?,
        filter: filter.as_mut_ptr(),
    };
    setsockopt(socket, AttachReusePortCbpf, &program)?;
    Ok(())
}

/// Returns a program that computes [`steering_byte`](aqueduct_proto::wire::steering_byte) modulo
/// `count`. It yields 0 for a packet that is too short.
fn program(count: u32) -> [sock_filter; 16] {
    [
        (LOAD_BYTE, 0, 0),
        (AND, 0, 0x0f),
        (JEQ, 10, 1), // Skip to the last case unless it is a SYN.
        (LOAD_WORD, 0, 40),
        (JEQ, 5, 0), // A SYN without a rendezvous token.
        (LOAD_WORD, 0, 44),
        (JEQ, 3, 0),
        (LOAD_BYTE, 0, 25),
        (MOD, 0, count),
        (RETURN, 0, 0),
        (LOAD_BYTE, 0, 47), // A SYN with a token.
        (MOD, 0, count),
        (RETURN, 0, 0),
        (LOAD_BYTE, 0, 8), // Any other packet.
        (MOD, 0, count),
        (RETURN, 0, 0),
    ]
    .map(|(code, jf, k)| sock_filter { code, jt: 0, jf, k })
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::super::{Receiver, SocketOptions};
    use super::*;
    use aqueduct_proto::wire::steering_byte;

    /// The BPF program and `steering_byte` must choose the same shard for every packet.
    #[test]
    fn reuseport_bpf_delivers_each_packet_to_its_owning_socket() {
        let count = 5;
        let first = Socket::open(&SocketOptions::at("127.0.0.1:0".parse().unwrap(), 1 << 16));
        let mut sockets = vec![first.unwrap()];
        let at = sockets[0].local_addr().unwrap();
        let reuse_port = SocketOptions {
            reuse_port: true,
            ..SocketOptions::at(at, 1 << 16)
        };
        Socket::open(&reuse_port).unwrap_err();
        sockets[0].enable_reuse_port().unwrap();
        sockets.extend((1..count).map(|_| Socket::open(&reuse_port).unwrap()));
        sockets[0].steer(count).unwrap();
        UdpSocket::bind(at).expect_err("a socket without SO_REUSEPORT cannot bind");

        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut into = Receiver::new();
        for kind in 1..=8 {
            for number in 0..40_u8 {
                let mut packet = [0; 256];
                packet[0] = 0x10 | kind;
                (packet[8], packet[25]) = (number, number.wrapping_mul(7));
                // Give some SYNs a rendezvous token, in either half of the field.
                packet[40 + usize::from(number % 8)] = number / 20;
                packet[47] ^= number / 30;
                sender.send_to(&packet, at).unwrap();
                let owner = usize::from(steering_byte(&packet).unwrap()) % count;
                let received = sockets[owner].receive(&mut into);
                assert_eq!(received.unwrap().len, packet.len(), "{kind} {number}");
            }
        }
        // A packet that is too short to steer goes to the first socket.
        sender.send_to(&[0x13], at).unwrap();
        assert_eq!(sockets[0].receive(&mut into).unwrap().len, 1);
    }
}
