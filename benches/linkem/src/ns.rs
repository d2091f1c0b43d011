//! An anonymous network namespace with one TUN device. The kernel removes it once its last process
//! exits and its descriptors are closed, so nothing is left behind even after SIGKILL.

use std::fs::{File, OpenOptions};
use std::io;
use std::mem::zeroed;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

pub struct Ns {
    pub ns: File,
    pub tun: File,
}

const DEV: &str = "lk0";
const TUNSETIFF: u64 = 0x4004_54ca;

fn fail<T>(what: &str) -> io::Result<T> {
    let e = io::Error::last_os_error();
    Err(io::Error::new(e.kind(), format!("{what}: {e}")))
}

fn named(name: &str) -> libc::ifreq {
    let mut r: libc::ifreq = unsafe { zeroed() };
    for (d, s) in r.ifr_name.iter_mut().zip(name.bytes()) {
        *d = s as libc::c_char;
    }
    r
}

fn sockaddr(ip: Ipv4Addr) -> libc::sockaddr {
    let mut a: libc::sockaddr_in = unsafe { zeroed() };
    a.sin_family = libc::AF_INET as u16;
    a.sin_addr.s_addr = u32::from_ne_bytes(ip.octets());
    unsafe { std::mem::transmute(a) }
}

#[repr(C)]
struct In6Ifreq {
    addr: [u8; 16],
    prefix: u32,
    index: i32,
}

impl Ns {
    /// Creates the namespace on a temporary thread, because `unshare` moves the calling thread.
    pub fn new(
        v4: Ipv4Addr,
        v6: Ipv6Addr,
        mtu: u32,
        sysctls: Vec<(String, String)>,
    ) -> io::Result<Ns> {
        std::thread::spawn(move || Self::make(v4, v6, mtu, &sysctls))
            .join()
            .expect("namespace thread")
    }

    fn make(v4: Ipv4Addr, v6: Ipv6Addr, mtu: u32, sysctls: &[(String, String)]) -> io::Result<Ns> {
        unsafe {
            if libc::unshare(libc::CLONE_NEWNET) != 0 {
                return fail("unshare(CLONE_NEWNET) (linkem needs root)");
            }
            let ns = File::open("/proc/thread-self/ns/net")?;
            let tun = OpenOptions::new()
                .read(true)
                .write(true)
                .open("/dev/net/tun")
                .map_err(|e| io::Error::new(e.kind(), format!("/dev/net/tun: {e}")))?;
            let mut r = named(DEV);
            r.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as i16;
            if libc::ioctl(tun.as_raw_fd(), TUNSETIFF as _, &r) != 0 {
                return fail("TUNSETIFF");
            }
            let fl = libc::fcntl(tun.as_raw_fd(), libc::F_GETFL);
            libc::fcntl(tun.as_raw_fd(), libc::F_SETFL, fl | libc::O_NONBLOCK);

            let s = libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0);
            if s < 0 {
                return fail("socket");
            }
            let s = OwnedFd::from_raw_fd(s);
            let io = |what: &str, op: u64, r: &libc::ifreq| {
                if libc::ioctl(s.as_raw_fd(), op as _, r) != 0 {
                    fail(what)
                } else {
                    Ok(())
                }
            };
            let mut r = named(DEV);
            r.ifr_ifru.ifru_mtu = mtu as i32;
            io("SIOCSIFMTU", libc::SIOCSIFMTU, &r)?;
            // Lengthen the device queue, so that the kernel drops nothing before linkem reads it.
            let mut r = named(DEV);
            r.ifr_ifru.ifru_metric = 10_000;
            io("SIOCSIFTXQLEN", libc::SIOCSIFTXQLEN, &r)?;
            let mut r = named(DEV);
            r.ifr_ifru.ifru_addr = sockaddr(v4);
            io("SIOCSIFADDR", libc::SIOCSIFADDR, &r)?;
            r.ifr_ifru.ifru_addr = sockaddr(Ipv4Addr::new(255, 255, 255, 0));
            io("SIOCSIFNETMASK", libc::SIOCSIFNETMASK, &r)?;
            for d in [DEV, "lo"] {
                let mut r = named(d);
                r.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as i16;
                io("SIOCSIFFLAGS", libc::SIOCSIFFLAGS, &r)?;
            }
            // IPv6 is optional, so ignore errors on kernels that lack it.
            std::fs::write(format!("/proc/sys/net/ipv6/conf/{DEV}/accept_dad"), "0").ok();
            std::fs::write(
                format!("/proc/sys/net/ipv6/conf/{DEV}/router_solicitations"),
                "0",
            )
            .ok();
            let s6 = libc::socket(libc::AF_INET6, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0);
            if s6 >= 0 {
                let s6 = OwnedFd::from_raw_fd(s6);
                let index = libc::if_nametoindex(c"lk0".as_ptr()) as i32;
                let r = In6Ifreq {
                    addr: v6.octets(),
                    prefix: 64,
                    index,
                };
                libc::ioctl(s6.as_raw_fd(), libc::SIOCSIFADDR as _, &r);
            }
            for (k, v) in sysctls {
                let p = format!("/proc/sys/{}", k.replace('.', "/"));
                std::fs::write(&p, v)
                    .map_err(|e| io::Error::new(e.kind(), format!("sysctl {k}={v}: {e}")))?;
            }
            Ok(Ns { ns, tun })
        }
    }

    /// Returns how many packets the kernel dropped because the emulator read too slowly. This is
    /// the device's "tx dropped" counter.
    pub fn overruns(&self) -> u64 {
        let fd = self.ns.as_raw_fd();
        std::thread::scope(|s| {
            s.spawn(move || {
                if unsafe { libc::setns(fd, libc::CLONE_NEWNET) } != 0 {
                    return 0;
                }
                let t = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
                t.lines()
                    .find_map(|l| l.trim().strip_prefix("lk0:").map(|r| r.to_string()))
                    .and_then(|r| r.split_whitespace().nth(11).and_then(|x| x.parse().ok()))
                    .unwrap_or(0)
            })
            .join()
            .unwrap_or(0)
        })
    }
}
