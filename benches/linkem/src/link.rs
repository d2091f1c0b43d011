//! The sans-I/O model of one direction of a link. The caller passes in the time, in nanoseconds.
//!
//! A packet passes these stages in order: blackout, bottleneck (a drop-tail queue, then
//! serialization at `rate` or `capacity`), loss, corruption, delay and order-preserving jitter,
//! reordering and duplication. A lost packet still consumes link time, like one corrupted on a real
//! wire.

use crate::recording::{Capacity, Delays, Queue};
use std::collections::BinaryHeap;
use std::ops::Range;

#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The bottleneck rate in bits per second. Zero means unlimited, with no queue.
    pub rate: u64,
    /// A recorded capacity, which replaces `rate`.
    pub capacity: Option<Capacity>,
    /// A recorded delay, which is added to `delay_ns`.
    pub delays: Option<Delays>,
    /// How far into the recordings the link starts.
    pub skip_ns: u64,
    /// One-way delay after the bottleneck.
    pub delay_ns: u64,
    /// The upper bound of a uniformly random extra delay, which preserves order.
    pub jitter_ns: u64,
    /// Fraction of packets lost.
    pub loss: f64,
    /// Mean length of a loss burst in packets (1 is independent loss).
    pub burst: f64,
    /// The queue limit in bytes, including the packet being transmitted.
    pub queue: u64,
    /// Fraction of packets held back by `reorder_ns`, so that later ones overtake them.
    pub reorder: f64,
    pub reorder_ns: u64,
    /// Fraction of packets delivered twice.
    pub duplicate: f64,
    /// Fraction of packets in which two 16-bit payload words are swapped. This corrupts the data
    /// but keeps the Internet checksum valid.
    pub corrupt: f64,
    /// The periods in which all packets are dropped, as (start, end) in ns since the link started.
    pub blackouts: Vec<(u64, u64)>,
    pub fade: Option<Fade>,
}

/// A period of additional, independent loss.
#[derive(Clone, Debug, PartialEq)]
pub struct Fade {
    /// When the affected packets enter the link, in ns since it started.
    pub period: Range<u64>,
    /// Fraction of packets lost, among those that the usual loss spares.
    pub loss: f64,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            rate: 0,
            capacity: None,
            delays: None,
            skip_ns: 0,
            delay_ns: 0,
            jitter_ns: 0,
            loss: 0.0,
            burst: 1.0,
            queue: u64::MAX,
            reorder: 0.0,
            reorder_ns: 5_000_000,
            duplicate: 0.0,
            corrupt: 0.0,
            blackouts: vec![],
            fade: None,
        }
    }
}

/// A seeded xorshift64* generator, which gives the same sequence on every machine.
pub struct Rng(u64);
impl Rng {
    pub fn new(seed: u64) -> Rng {
        // SplitMix64 turns similar seeds into unrelated states. The state must not be zero.
        let mut z = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        Rng((z ^ (z >> 31)) | 1)
    }
    pub fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
    /// Returns a uniformly random number in `0.0..1.0`.
    pub fn unit(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// A fixed-size logarithmic histogram with 16 buckets per doubling, each about 4% wide.
pub struct Hist {
    n: Vec<u64>,
    pub count: u64,
    pub max: u64,
}
impl Default for Hist {
    fn default() -> Self {
        Hist {
            n: vec![0; 64 * 16],
            count: 0,
            max: 0,
        }
    }
}
impl Hist {
    fn slot(v: u64) -> usize {
        if v < 16 {
            return v as usize;
        }
        let e = 63 - v.leading_zeros() as usize;
        (e - 3) * 16 + ((v >> (e - 4)) & 15) as usize
    }
    fn low(i: usize) -> u64 {
        if i < 16 {
            return i as u64;
        }
        let e = i / 16 + 3;
        (1u64 << e) + ((i as u64 & 15) << (e - 4))
    }
    pub fn add(&mut self, v: u64) {
        self.n[Self::slot(v)] += 1;
        self.count += 1;
        self.max = self.max.max(v);
    }
    pub fn pct(&self, p: f64) -> u64 {
        let want = ((self.count as f64 * p).ceil() as u64).max(1);
        let mut s = 0;
        for (i, c) in self.n.iter().enumerate() {
            s += c;
            if s >= want && self.count > 0 {
                return Self::low(i);
            }
        }
        0
    }
}

#[derive(Default)]
pub struct Stats {
    pub in_pkts: u64,
    pub in_bytes: u64,
    pub out_pkts: u64,
    pub out_bytes: u64,
    pub drop_queue: u64,
    pub drop_loss: u64,
    pub drop_blackout: u64,
    pub reordered: u64,
    pub duplicated: u64,
    pub corrupted: u64,
    /// The time spent in the bottleneck queue, in ns.
    pub queue_delay: Hist,
    /// How much later than scheduled each packet was delivered, in ns.
    pub late: Hist,
}

struct Held {
    at: u64,
    seq: u64,
    data: Vec<u8>,
}
impl PartialEq for Held {
    fn eq(&self, o: &Self) -> bool {
        self.cmp(o).is_eq()
    }
}
impl Eq for Held {}
impl PartialOrd for Held {
    fn partial_cmp(&self, o: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(o))
    }
}
impl Ord for Held {
    // Reversed, so that the max-heap yields the earliest packet first.
    fn cmp(&self, o: &Self) -> std::cmp::Ordering {
        (o.at, o.seq).cmp(&(self.at, self.seq))
    }
}

pub struct Link {
    pub cfg: Config,
    pub stats: Stats,
    rng: Rng,
    start: u64,
    busy_until: u64,
    recorded_queue: Queue,
    last_at: u64,
    seq: u64,
    bad: bool,
    held: BinaryHeap<Held>,
    spare: Vec<Vec<u8>>,
}

impl Link {
    pub fn new(cfg: Config, seed: u64, start: u64) -> Link {
        Link {
            cfg,
            stats: Stats::default(),
            rng: Rng::new(seed),
            start,
            busy_until: 0,
            recorded_queue: Queue::default(),
            last_at: 0,
            seq: 0,
            bad: false,
            held: BinaryHeap::new(),
            spare: vec![],
        }
    }

    /// Returns the bytes in the bottleneck at `now`, including the packet being transmitted.
    pub fn backlog(&self, now: u64) -> u64 {
        if self.cfg.rate == 0 {
            return 0;
        }
        (self.busy_until.saturating_sub(now) as u128 * self.cfg.rate as u128 / 8_000_000_000) as u64
    }

    /// Returns whether the next packet is lost, by the Gilbert model with mean loss rate `loss` and
    /// mean burst length `burst`. It always draws exactly one random number, so the result for
    /// packet n depends only on the seed and n.
    fn lost(&mut self) -> bool {
        let x = self.rng.unit();
        let (p, b) = (self.cfg.loss, self.cfg.burst);
        if p <= 0.0 {
            return false;
        }
        if b <= 1.0 || p >= 1.0 {
            return x < p;
        }
        self.bad = if self.bad {
            x >= 1.0 / b
        } else {
            x < p / (b * (1.0 - p))
        };
        self.bad
    }

    /// Applies the link model to a packet that enters at `now`, and schedules its delivery.
    pub fn enter(&mut self, now: u64, pkt: &[u8]) {
        let len = pkt.len() as u64;
        self.stats.in_pkts += 1;
        self.stats.in_bytes += len;
        let t = now - self.start;
        // Draw all random numbers first, so that the outcome for one packet does not shift the
        // random sequence for the next packet. Draw them only for TCP and UDP, because the kernel's
        // own traffic (IPv6 neighbor discovery, multicast) has unpredictable timing.
        let (mut lost, mut jit, mut ro, mut dup, mut cor, mut w) = (false, 0.0, 1.0, 1.0, 1.0, 0);
        if matches!(transport(pkt), Some((_, 6 | 17))) {
            lost = self.lost();
            (jit, ro, dup, cor) = (
                self.rng.unit(),
                self.rng.unit(),
                self.rng.unit(),
                self.rng.unit(),
            );
            w = self.rng.next_u64();
            if let Some(fade) = &self.cfg.fade {
                lost |= self.rng.unit() < fade.loss && fade.period.contains(&t);
            }
        }

        if self.cfg.blackouts.iter().any(|&(a, b)| t >= a && t < b) {
            self.stats.drop_blackout += 1;
            return;
        }
        let mut at = now;
        let position = t + self.cfg.skip_ns;
        if let Some(capacity) = &self.cfg.capacity {
            let queue = &mut self.recorded_queue;
            let Some(departure) = queue.admit(capacity, position, len, self.cfg.queue) else {
                self.stats.drop_queue += 1;
                return;
            };
            self.stats.queue_delay.add(departure - position);
            at += departure - position;
        } else if self.cfg.rate > 0 {
            if self.backlog(now) + len > self.cfg.queue {
                self.stats.drop_queue += 1;
                return;
            }
            let begin = self.busy_until.max(now);
            self.stats.queue_delay.add(begin - now);
            self.busy_until = begin + (len as u128 * 8_000_000_000 / self.cfg.rate as u128) as u64;
            at = self.busy_until;
        }
        if lost {
            self.stats.drop_loss += 1;
            return;
        }
        let mut data = self.spare.pop().unwrap_or_default();
        data.clear();
        data.extend_from_slice(pkt);
        if cor < self.cfg.corrupt && swap_words(&mut data, w) {
            self.stats.corrupted += 1;
        }
        if let Some(delays) = &self.cfg.delays {
            at += delays.at(position + (at - now));
        }
        at += self.cfg.delay_ns + (jit * self.cfg.jitter_ns as f64) as u64;
        if ro < self.cfg.reorder {
            at += self.cfg.reorder_ns;
            self.stats.reordered += 1;
        } else {
            at = at.max(self.last_at);
            self.last_at = at;
        }
        if dup < self.cfg.duplicate {
            self.stats.duplicated += 1;
            let mut d = self.spare.pop().unwrap_or_default();
            d.clear();
            d.extend_from_slice(&data);
            self.push(at, data);
            self.push(at, d);
        } else {
            self.push(at, data);
        }
    }

    fn push(&mut self, at: u64, data: Vec<u8>) {
        self.seq += 1;
        self.held.push(Held {
            at,
            seq: self.seq,
            data,
        });
    }

    /// Returns when the next packet is due for delivery.
    pub fn next_due(&self) -> Option<u64> {
        self.held.peek().map(|h| h.at)
    }

    /// Passes every packet that is due at `now` to `out`.
    pub fn deliver(&mut self, now: u64, mut out: impl FnMut(&[u8])) {
        while let Some(h) = self.held.peek() {
            if h.at > now {
                break;
            }
            let h = self.held.pop().unwrap();
            self.stats.late.add(now - h.at);
            self.stats.out_pkts += 1;
            self.stats.out_bytes += h.data.len() as u64;
            out(&h.data);
            if self.spare.len() < 4096 {
                self.spare.push(h.data);
            }
        }
    }

    pub fn in_flight(&self) -> usize {
        self.held.len()
    }
}

/// Returns the offset of the transport header and the protocol number. IPv6 extension headers are
/// not parsed.
fn transport(p: &[u8]) -> Option<(usize, u8)> {
    match p.first()? >> 4 {
        4 if p.len() >= 20 => Some(((p[0] & 15) as usize * 4, p[9])),
        6 if p.len() >= 40 => Some((40, p[6])),
        _ => None,
    }
}

/// Swaps two different 16-bit words of a UDP or TCP payload, which keeps the Internet checksum
/// valid. Returns false if there are no such words.
fn swap_words(p: &mut [u8], w: u64) -> bool {
    let Some((ip, proto)) = transport(p) else {
        return false;
    };
    let at = match proto {
        17 => ip + 8,
        6 if p.len() > ip + 12 => ip + (p[ip + 12] >> 4) as usize * 4,
        _ => return false,
    };
    let words = p.len().saturating_sub(at) / 2;
    if words < 2 {
        return false;
    }
    let a = w as usize % words;
    // Search from a random position for a word that differs from word `a`.
    for k in 0..words {
        let b = ((w >> 32) as usize + k) % words;
        let (i, j) = (at + 2 * a, at + 2 * b);
        if p[i..i + 2] != p[j..j + 2] {
            p.swap(i, j);
            p.swap(i + 1, j + 1);
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    const MS: u64 = 1_000_000;

    fn udp(n: usize) -> Vec<u8> {
        let mut v: Vec<u8> = (0..n).map(|i| (i * 7) as u8).collect();
        v[0] = 0x45;
        v[9] = 17;
        v
    }

    fn run(cfg: Config, seed: u64, pkts: usize, gap: u64) -> (Link, Vec<(u64, u32)>) {
        let mut l = Link::new(cfg, seed, 0);
        let mut out = vec![];
        for i in 0..pkts {
            let mut p = udp(1500);
            p[28..32].copy_from_slice(&(i as u32).to_le_bytes());
            l.enter(i as u64 * gap, &p);
        }
        while let Some(t) = l.next_due() {
            l.deliver(t, |p| {
                out.push((t, u32::from_le_bytes(p[28..32].try_into().unwrap())))
            });
        }
        (l, out)
    }

    #[test]
    fn fade_adds_loss_only_during_its_period() {
        let cfg = Config {
            loss: 0.1,
            fade: Some(Fade {
                period: 10_000 * MS..20_000 * MS,
                loss: 0.6,
            }),
            ..Config::default()
        };
        let (_, out) = run(cfg, 1, 30_000, MS);
        for (third, expected) in [(0, 9_000), (1, 3_600), (2, 9_000)] {
            let passed = out.iter().filter(|(_, n)| n / 10_000 == third).count();
            assert!(passed.abs_diff(expected) < 200, "{third}: {passed}");
        }
    }

    #[test]
    fn delivery_time_is_serialization_plus_delay() {
        // 1500 bytes at 12 Mbit/s take 1 ms.
        let (_, out) = run(
            Config {
                rate: 12_000_000,
                delay_ns: 20 * MS,
                ..Default::default()
            },
            1,
            10,
            0,
        );
        let want: Vec<u64> = (1..=10).map(|i| i * MS + 20 * MS).collect();
        assert_eq!(out.iter().map(|x| x.0).collect::<Vec<_>>(), want);
    }

    #[test]
    fn recordings_start_at_skip_repeat_and_keep_order() {
        let cfg = Config {
            capacity: "4\n12\n20\n".parse().ok(),
            delays: "1\n10\n".parse().ok(),
            skip_ns: 5 * MS,
            delay_ns: 100 * MS,
            queue: 6_000,
            ..Default::default()
        };
        let (l, out) = run(cfg, 1, 5, 0);
        // Packets leave at 12, 20, 24 and 32 ms of the recording. The second waits for the first.
        assert_eq!(
            out,
            [(117 * MS, 0), (117 * MS, 1), (120 * MS, 2), (137 * MS, 3)]
        );
        assert_eq!((l.stats.drop_queue, l.stats.queue_delay.max), (1, 27 * MS));
    }

    #[test]
    fn queue_drops_packets_beyond_byte_limit() {
        let (l, out) = run(
            Config {
                rate: 12_000_000,
                queue: 15_000,
                ..Default::default()
            },
            1,
            30,
            0,
        );
        assert_eq!((out.len(), l.stats.drop_queue), (10, 20));
        assert_eq!(out.last().unwrap().1, 9);
    }

    #[test]
    fn link_with_unlimited_rate_queues_no_packets() {
        let (l, out) = run(
            Config {
                delay_ns: MS,
                queue: 1,
                ..Default::default()
            },
            1,
            30,
            0,
        );
        assert_eq!((out.len(), l.stats.drop_queue), (30, 0));
        assert!(out.iter().all(|x| x.0 == MS));
    }

    #[test]
    fn loss_matches_configured_rate_and_is_reproducible() {
        for burst in [1.0, 4.0] {
            let c = Config {
                loss: 0.02,
                burst,
                ..Default::default()
            };
            let (l, a) = run(c.clone(), 7, 200_000, 1);
            let p = l.stats.drop_loss as f64 / 200_000.0;
            assert!((p - 0.02).abs() < 0.003, "{burst}: {p}");
            assert_eq!(a, run(c.clone(), 7, 200_000, 1).1);
            assert_ne!(a, run(c, 8, 200_000, 1).1);
        }
    }

    #[test]
    fn loss_bursts_have_configured_mean_length() {
        let (_, out) = run(
            Config {
                loss: 0.02,
                burst: 4.0,
                ..Default::default()
            },
            3,
            400_000,
            1,
        );
        let gaps: Vec<u32> = out
            .windows(2)
            .map(|w| w[1].1 - w[0].1 - 1)
            .filter(|g| *g > 0)
            .collect();
        let mean = gaps.iter().sum::<u32>() as f64 / gaps.len() as f64;
        assert!((mean - 4.0).abs() < 0.3, "{mean}");
    }

    #[test]
    fn jitter_keeps_order_and_stays_in_its_bounds() {
        let (_, out) = run(
            Config {
                delay_ns: 10 * MS,
                jitter_ns: 5 * MS,
                ..Default::default()
            },
            1,
            1000,
            MS / 10,
        );
        assert!(out.windows(2).all(|w| w[0].1 < w[1].1));
        assert!(out.iter().all(|(t, i)| {
            let d = t - *i as u64 * MS / 10;
            (10 * MS..=15 * MS).contains(&d)
        }));
    }

    #[test]
    fn reordering_and_duplication_match_configured_rates() {
        let c = Config {
            delay_ns: MS,
            reorder: 0.1,
            reorder_ns: MS,
            duplicate: 0.1,
            ..Default::default()
        };
        let (l, out) = run(c, 1, 10_000, MS / 10);
        assert!(out.windows(2).any(|w| w[0].1 > w[1].1));
        assert!((l.stats.reordered as f64 - 1000.0).abs() < 150.0);
        assert!((l.stats.duplicated as f64 - 1000.0).abs() < 150.0);
        assert_eq!(out.len() as u64, 10_000 + l.stats.duplicated);
    }

    #[test]
    fn corruption_keeps_the_internet_checksum() {
        let sum = |p: &[u8]| {
            let mut s: u64 = p
                .chunks(2)
                .map(|c| u16::from_be_bytes([c[0], c[1]]) as u64)
                .sum();
            while s > 0xffff {
                s = (s & 0xffff) + (s >> 16);
            }
            s
        };
        let a = udp(200);
        let mut r = Rng::new(1);
        for _ in 0..1000 {
            let mut b = a.clone();
            assert!(swap_words(&mut b, r.next_u64()));
            assert_ne!(a, b);
            assert_eq!(a[..28], b[..28]);
            assert_eq!(sum(&a), sum(&b));
        }
        assert!(!swap_words(&mut udp(30), 1));
    }

    #[test]
    fn blackout_drops_all_packets() {
        let (l, out) = run(
            Config {
                blackouts: vec![(10 * MS, 20 * MS)],
                ..Default::default()
            },
            1,
            30,
            MS,
        );
        assert_eq!((l.stats.drop_blackout, out.len()), (10, 20));
    }

    #[test]
    fn histogram_percentiles_are_accurate() {
        let mut h = Hist::default();
        for i in 1..=1000 {
            h.add(i * 1000);
        }
        assert!((h.pct(0.5) as f64 / 500_000.0 - 1.0).abs() < 0.07);
        assert!((h.pct(0.99) as f64 / 990_000.0 - 1.0).abs() < 0.07);
        assert_eq!(h.max, 1_000_000);
    }
}
