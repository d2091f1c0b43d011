//! CPU time and memory of 10,000 idle connections, with and without the idle probe.
//!
//! `cargo bench --bench idle` takes about two minutes and needs Linux. Both ends of every
//! connection are in this process, so one side costs about half of what is printed.

use std::io::{self, Read, Write};
use std::time::Duration;
use std::{fs, thread};

use aqueduct::{Config, Endpoint, Stream};
use aqueduct_benchkit::cpu;

const CONNECTIONS: u32 = 10_000;
/// Three probe intervals.
const WINDOW: Duration = Duration::from_secs(45);
/// Lets the last acknowledgements arrive and the connections compact.
const SETTLE: Duration = Duration::from_secs(2);

fn main() -> io::Result<()> {
    measure("idle probe on", &Config::default())?;
    measure("idle probe off", &Config::default().with_idle_probe(None))
}

#[expect(clippy::disallowed_methods, reason = "idle time is what is measured")]
fn measure(name: &str, config: &Config) -> io::Result<()> {
    let bind = || {
        Endpoint::builder()
            .config(config.clone())
            .bind("127.0.0.1:0")
    };
    let (client, server) = (bind()?, bind()?);
    let listener = server.listen()?;
    let open = |_| {
        let ours = client.connect(server.local_addr()?)?;
        let (theirs, _) = listener.accept()?;
        exchange(&ours, &theirs).map(|()| (ours, theirs))
    };
    let pairs: Vec<_> = (0..CONNECTIONS).map(open).collect::<io::Result<_>>()?;
    thread::sleep(SETTLE);

    let (cpu_before, resident_before) = (cpu::time(), resident_kib()?);
    thread::sleep(WINDOW);
    let percent = 100.0 * (cpu::time() - cpu_before).as_secs_f64() / WINDOW.as_secs_f64();
    let resident = resident_kib()?;
    println!("{name}: {percent:.2}% of a core, resident {resident_before} -> {resident} KiB");
    pairs
        .iter()
        .try_for_each(|(ours, theirs)| exchange(ours, theirs))
}

/// Sends one byte in each direction.
fn exchange(client: &Stream, server: &Stream) -> io::Result<()> {
    for (mut from, mut to) in [(client, server), (server, client)] {
        let mut byte = [0];
        from.write_all(b"x")?;
        to.read_exact(&mut byte)?;
        assert_eq!(&byte, b"x");
    }
    Ok(())
}

fn resident_kib() -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let value = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    kib.ok_or_else(|| io::Error::other("/proc/self/status has no VmRSS"))
}
