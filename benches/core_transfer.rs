//! Measures the time per 1,472-byte packet of a bulk transfer between two protocol state machines,
//! without sockets and in virtual time.
//!
//! Run `cargo bench --bench core_transfer`, and add `-- --mib 64` to set the transfer size. On a
//! busy machine, the `instructions` benchmark is more reliable.

use aqueduct::Config;
use aqueduct_benchkit::core_pair::{CorePair, DATAGRAM};
use aqueduct_benchkit::now;

/// The bytes transferred before the measurement starts, so that the windows have grown.
const WARM_UP: u64 = 8 << 20;

fn main() {
    let mut arguments = std::env::args().skip_while(|argument| argument != "--mib");
    let mib: u64 = arguments.nth(1).map_or(2_048, |n| n.parse().expect("MiB"));
    let mut pair = CorePair::new(Config::new());
    pair.upload(WARM_UP);
    let began = now();
    let packets = pair.upload(mib << 20);
    let each = (now() - began).as_secs_f64() * 1e9 / packets as f64;
    println!("{packets} packets of {DATAGRAM} bytes, {each:.0} ns each, both ends together");
}
