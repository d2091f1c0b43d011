//! Small programs for testing a link: `linkem tool udp-echo|udp-ping|tcp-sink|tcp-send ...`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

pub fn main(a: Vec<String>) {
    let s: Vec<&str> = a.iter().map(|x| x.as_str()).collect();
    match s.as_slice() {
        // Echoes datagrams forever.
        ["udp-echo", addr] => {
            let s = UdpSocket::bind(addr).expect("bind");
            let mut b = [0u8; 65_536];
            while let Ok((n, from)) = s.recv_from(&mut b) {
                s.send_to(&b[..n], from).ok();
            }
        }
        // Sends COUNT datagrams of SIZE bytes, GAP ms apart. Prints the RTT percentiles, and how
        // many echoes were received, reordered and corrupted.
        ["udp-ping", addr, count, gap, size] => ping(
            addr,
            count.parse().unwrap(),
            gap.parse().unwrap(),
            size.parse().unwrap(),
        ),
        // Reads each connection to its end, and responds with the number of bytes read.
        ["tcp-sink", addr] => {
            let l = TcpListener::bind(addr).expect("bind");
            for c in l.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut c = c;
                    let mut b = vec![0u8; 256 << 10];
                    let mut n = 0u64;
                    while let Ok(k) = c.read(&mut b) {
                        if k == 0 {
                            break;
                        }
                        n += k as u64;
                    }
                    c.write_all(&n.to_le_bytes()).ok();
                });
            }
        }
        // Sends for SECS seconds. Prints the goodput from the first write until the response.
        ["tcp-send", addr, secs] => {
            let secs: f64 = secs.parse().unwrap();
            let mut c = TcpStream::connect(addr).expect("connect");
            let b = vec![7u8; 64 << 10];
            let t = Instant::now();
            while t.elapsed().as_secs_f64() < secs {
                c.write_all(&b).expect("write");
            }
            c.shutdown(std::net::Shutdown::Write).expect("shutdown");
            let mut n = [0u8; 8];
            c.read_exact(&mut n).expect("answer");
            let el = t.elapsed().as_secs_f64();
            let n = u64::from_le_bytes(n);
            println!(
                "{{\"bytes\":{n},\"seconds\":{el:.4},\"mbit\":{:.3}}}",
                n as f64 * 8.0 / el / 1e6
            );
        }
        _ => {
            eprintln!("linkem tool udp-echo ADDR | udp-ping ADDR COUNT GAP_MS SIZE | tcp-sink ADDR | tcp-send ADDR SECS");
            std::process::exit(2);
        }
    }
}

fn ping(addr: &str, count: u32, gap_ms: f64, size: usize) {
    let s = UdpSocket::bind(if addr.starts_with('[') {
        "[::]:0"
    } else {
        "0.0.0.0:0"
    })
    .expect("bind");
    s.connect(addr).expect("connect");
    let r = s.try_clone().unwrap();
    r.set_read_timeout(Some(Duration::from_millis(1500)))
        .unwrap();
    let size = size.max(16);
    let t0 = Instant::now();
    let rx = std::thread::spawn(move || {
        let mut b = vec![0u8; 65_536];
        let (mut rtts, mut seqs, mut wrong) = (vec![], vec![], 0);
        while let Ok(n) = r.recv(&mut b) {
            let now = t0.elapsed().as_nanos() as u64;
            let seq = u32::from_le_bytes(b[8..12].try_into().unwrap());
            if n != size
                || b[16..n]
                    .iter()
                    .enumerate()
                    .any(|(i, x)| *x != ((i as u32).wrapping_mul(31) ^ seq) as u8)
                || seq >= count
            {
                wrong += 1;
                continue;
            }
            rtts.push(now.saturating_sub(u64::from_le_bytes(b[..8].try_into().unwrap())));
            seqs.push(seq);
        }
        (rtts, seqs, wrong)
    });
    let start = Instant::now();
    for i in 0..count {
        let due = Duration::from_secs_f64(gap_ms * i as f64 / 1e3);
        if let Some(d) = due.checked_sub(start.elapsed()) {
            std::thread::sleep(d);
        }
        let mut p = vec![0u8; size];
        p[..8].copy_from_slice(&(t0.elapsed().as_nanos() as u64).to_le_bytes());
        p[8..12].copy_from_slice(&i.to_le_bytes());
        for (k, x) in p[16..].iter_mut().enumerate() {
            *x = ((k as u32).wrapping_mul(31) ^ i) as u8;
        }
        s.send(&p).ok();
    }
    let (mut v, seqs, wrong) = rx.join().unwrap();
    v.sort();
    let q = |p: f64| {
        v.get(((v.len() as f64 * p) as usize).min(v.len().saturating_sub(1)))
            .map_or(0.0, |x| *x as f64 / 1e6)
    };
    let swaps = seqs.windows(2).filter(|w| w[1] < w[0]).count();
    let sum: u64 = seqs.iter().fold(1469598103934665603, |h, s| {
        (h ^ *s as u64).wrapping_mul(1099511628211)
    });
    println!(
        "{{\"sent\":{count},\"received\":{},\"out_of_order\":{swaps},\"wrong\":{wrong},\"rtt_min_ms\":{:.4},\"rtt_p50_ms\":{:.4},\"rtt_p99_ms\":{:.4},\"rtt_max_ms\":{:.4},\"pattern\":\"{sum:016x}\"}}",
        v.len(), q(0.0), q(0.5), q(0.99), q(1.0)
    );
}
