//! Steers packets among several sockets on one address, with `SO_REUSEPORT` and a BPF program.
//!
//! The first socket binds the address exclusively, so that a conflict with another program is still
//! detected. It then enables `SO_REUSEPORT` for the others. The BPF program selects a shard by the
//! same rule as [`steering_byte`](aqueduct_proto::wire::steering_byte). Among the sockets of that
//! shard, it selects one by the source address and port. GRO merges only packets of one source, so
//! the packets of a connection stay in order.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

use nix::libc::{sock_filter, sock_fprog};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::AttachReusePortCbpf;
use socket2::SockRef;

use super::Socket;

/// Classic BPF opcodes (linux/bpf_common.h) that load a byte or a word of the packet at offset `k`.
const LOAD_BYTE: u16 = 0x30;
const LOAD_WORD: u16 = 0x20;
/// The offset at which they find the IP header (`SKF_NET_OFF`).
const IP: u32 = 0xfff0_0000;
/// Opcodes that replace the accumulator `a` with `a & k`, `a % k`, `a * k`, `a >> k` or `a + x`.
const AND: u16 = 0x54;
const MOD: u16 = 0x94;
const MUL: u16 = 0x24;
const SHIFT: u16 = 0x74;
const ADD_X: u16 = 0x0c;
/// The opcode that copies the accumulator to the register `x`.
const SET_X: u16 = 0x07;
/// The opcode that skips `k` instructions.
const SKIP: u16 = 0x05;
/// The opcode that skips `jf` instructions unless the accumulator equals `k`.
const JEQ: u16 = 0x15;
const RETURN: u16 = 0x16;

/// An opcode, `jf` and `k`.
type Instruction = (u16, u8, u32);

impl Socket {
    /// Allows other sockets to bind this socket's address.
    pub(crate) fn enable_reuse_port(&self) -> io::Result<()> {
        SockRef::from(&self.io).set_reuse_port(true)
    }

    /// Makes the kernel deliver each packet to its shard's socket. Sockets are numbered in bind
    /// order.
    pub(crate) fn steer(&self, count: usize) -> io::Result<()> {
        steer(&self.io, count, count)
    }
}

/// Like [`Socket::steer`], for the first `count` sockets of the group that `socket` is in. The
/// socket at position `n` belongs to shard `n % shards`.
pub(super) fn steer(socket: &UdpSocket, shards: usize, count: usize) -> io::Result<()> {
    let number = |it: usize| u32::try_from(it).map_err(io::Error::other);
    let (shards, per_shard) = (number(shards)?, number(count / shards)?);
    let program = [
        &hash_source(per_shard)[..],
        &[(MUL, 0, shards), (SET_X, 0, 0)],
        &LOAD_STEERING_BYTE,
        &[(MOD, 0, shards), (ADD_X, 0, 0), (RETURN, 0, 0)],
    ];
    let encode = |(code, jf, k)| sock_filter { code, jt: 0, jf, k };
    let mut filter = Vec::from_iter(program.concat().into_iter().map(encode));
    let program = sock_fprog {
        len: filter.len().try_into().map_err(io::Error::other)?,
        filter: filter.as_mut_ptr(),
    };
    setsockopt(socket, AttachReusePortCbpf, &program)?;
    Ok(())
}

/// Clears `SO_REUSEPORT` on one socket of a group, which is given in bind order. Another program
/// that sets the option then cannot get the port by binding port 0. It may still be able to bind
/// the same address, but no packet is steered to it.
///
/// The kernel steers a packet only if the first socket that it finds has the option. That is the
/// newest one for IPv4, and the oldest one for IPv6, so those keep it.
///
/// An explicit `bind` checks only that same socket on older kernels, such as Linux 6.1. A program
/// of the same user can there bind one address of a wildcard group, and gets the packets to it. No
/// choice of options both prevents that and keeps the steering.
pub(super) fn reserve_port(group: &[Arc<UdpSocket>]) -> io::Result<()> {
    let [oldest, second, ..] = group else {
        let clear = |it: &Arc<UdpSocket>| SockRef::from(&**it).set_reuse_port(false);
        return group.iter().try_for_each(clear);
    };
    let is_ipv6 = oldest.local_addr()?.is_ipv6();
    SockRef::from(&**oldest).set_reuse_port(is_ipv6)?;
    SockRef::from(&**second).set_reuse_port(!is_ipv6)
}

/// Returns instructions that hash the source of the packet to a number below `count`.
fn hash_source(count: u32) -> [Instruction; 13] {
    [
        (LOAD_WORD, 0, IP + 20), // The ports in IPv4, and the end of the address in IPv6.
        (SET_X, 0, 0),
        (LOAD_BYTE, 0, IP),
        (SHIFT, 0, 4),
        (JEQ, 2, 4),
        (LOAD_WORD, 0, IP + 12), // The address in IPv4.
        (SKIP, 0, 1),
        (LOAD_WORD, 0, IP + 40), // The ports in IPv6.
        (ADD_X, 0, 0),
        (MUL, 0, 0x9e37_79b1), // Fibonacci hashing, whose high bits are well mixed.
        (SHIFT, 0, 16),
        (MUL, 0, count),
        (SHIFT, 0, 16),
    ]
}

/// Loads [`steering_byte`](aqueduct_proto::wire::steering_byte). For a packet that is too short, the
/// program ends and yields 0.
const LOAD_STEERING_BYTE: [Instruction; 12] = [
    (LOAD_BYTE, 0, 0),
    (AND, 0, 0x0f),
    (JEQ, 8, 1), // Skip to the last case unless it is a SYN.
    (LOAD_WORD, 0, 40),
    (JEQ, 4, 0), // A SYN without a rendezvous token.
    (LOAD_WORD, 0, 44),
    (JEQ, 2, 0),
    (LOAD_BYTE, 0, 25),
    (SKIP, 0, 3),
    (LOAD_BYTE, 0, 47), // A SYN with a token.
    (SKIP, 0, 1),
    (LOAD_BYTE, 0, 8), // Any other packet.
];

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use aqueduct_testkit::wait::{eventually, loopbacks};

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

    /// Opens `count` sockets on one address, and steers packets among them.
    fn group(ip: IpAddr, shards: usize, count: usize) -> Vec<Socket> {
        let first = Socket::open(&SocketOptions::at((ip, 0).into(), 1 << 16)).unwrap();
        first.enable_reuse_port().unwrap();
        let options = SocketOptions {
            reuse_port: true,
            ..SocketOptions::at(first.local_addr().unwrap(), 1 << 16)
        };
        let mut sockets = vec![first];
        sockets.extend((1..count).map(|_| Socket::open(&options).unwrap()));
        reserve_port(&Vec::from_iter(sockets.iter().map(|it| it.io.clone()))).unwrap();
        steer(&sockets[0].io, shards, count).unwrap();
        sockets
    }

    #[test]
    fn each_source_uses_one_socket_of_each_shard() {
        for ip in loopbacks() {
            let (sockets, mut into, mut used) = (group(ip, 3, 15), Receiver::new(), [false; 15]);
            for _ in 0..200 {
                let sender = UdpSocket::bind((ip, 0)).unwrap();
                let positions = [0, 1, 2, 3, 4, 5].map(|byte| {
                    let mut packet = [0x13; 64];
                    packet[8] = byte;
                    sender
                        .send_to(&packet, sockets[0].local_addr().unwrap())
                        .unwrap();
                    let mut polls = sockets.iter().cycle().take(1_000_000);
                    polls.position(|it| it.receive(&mut into).is_ok()).unwrap() % 15
                });
                assert_eq!(positions.map(|it| it % 3), [0, 1, 2, 0, 1, 2]);
                assert_eq!(positions[..3], positions[3..]);
                positions.into_iter().for_each(|it| used[it] = true);
            }
            assert_eq!(used, [true; 15], "{ip}");
        }
    }

    #[test]
    fn pooled_sockets_report_every_icmp_error() {
        let ip = loopbacks()[0];
        let (mut further, mut into) = (group(ip, 1, 16), Receiver::new());
        let mut first = further.remove(0);
        first.pool_with(&further);
        for _ in 0..32 {
            // A connected socket holds its port, and refuses other sources.
            let closed = UdpSocket::bind((ip, 0)).unwrap();
            let to = closed.local_addr().unwrap();
            closed.connect(to).unwrap();
            first.io.send_to(b"refused", to).unwrap();
            eventually("the error arrives", || {
                first.receive_error(&mut into).is_some_and(|it| it.to == to)
            });
        }
    }
}
