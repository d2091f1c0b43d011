//! Measures the CPU time and memory of 10,000 idle connections, with and without the idle probe.
//!
//! `cargo bench --bench idle` takes about two minutes and needs Linux. The server is this process
//! and the client is a child process. Each reports its own cost.

use std::io::{self, Read, Write};
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use aqueduct::{Config, Endpoint, Stream};
use aqueduct_benchkit::cpu;
use aqueduct_testkit::memory::resource_usage;

const CONNECTIONS: u32 = 10_000;
/// The measurement period: three times the mean interval between idle probes, including jitter.
const WINDOW: Duration = Duration::from_millis(46_500);
/// The delay before measuring. It lets the idle connections release their buffers, and aligns
/// `WINDOW` with three whole rounds of probes.
const SETTLE: Duration = Duration::from_secs(6);

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    match &args[1..] {
        [role, probe, server] if role == "client" => client(probe, server),
        _ => ["on", "off"].into_iter().try_for_each(server),
    }
}

fn bind(probe: &str) -> io::Result<Endpoint> {
    let config = match probe {
        "on" => Config::default(),
        _ => Config::default().with_idle_probe(None),
    };
    Endpoint::builder().config(config).bind("127.0.0.1:0")
}

fn server(probe: &str) -> io::Result<()> {
    let endpoint = bind(probe)?;
    let listener = endpoint.listen()?;
    let mut client = Command::new(env::current_exe()?)
        .args(["client", probe, &endpoint.local_addr()?.to_string()])
        .spawn()?;
    measure(&format!("server, probe {probe}"), || {
        Ok(listener.accept()?.0)
    })?;
    assert!(client.wait()?.success(), "the client failed");
    Ok(())
}

fn client(probe: &str, server: &str) -> io::Result<()> {
    let endpoint = bind(probe)?;
    measure(&format!("client, probe {probe}"), || {
        endpoint.connect(server)
    })
}

#[expect(clippy::disallowed_methods, reason = "idle time is what is measured")]
fn measure(name: &str, open: impl Fn() -> io::Result<Stream>) -> io::Result<()> {
    let open = |_| open().and_then(|stream| exchange(&stream).map(|()| stream));
    let streams: Vec<_> = (0..CONNECTIONS).map(open).collect::<io::Result<_>>()?;
    thread::sleep(SETTLE);

    let (cpu_before, resident_before) = (cpu::time(), resident_kib()?);
    thread::sleep(WINDOW);
    let percent = 100.0 * (cpu::time() - cpu_before).as_secs_f64() / WINDOW.as_secs_f64();
    let resident = resident_kib()?;
    println!("{name}: {percent:.2}% of a core, resident {resident_before} -> {resident} KiB");
    streams.iter().try_for_each(exchange)
}

/// Sends one byte and receives one.
fn exchange(mut stream: &Stream) -> io::Result<()> {
    let mut byte = [0];
    stream.write_all(b"x")?;
    stream.read_exact(&mut byte)?;
    assert_eq!(&byte, b"x");
    Ok(())
}

fn resident_kib() -> io::Result<u64> {
    let usage = resource_usage().ok_or_else(|| io::Error::other("cannot read /proc"))?;
    Ok(usage.resident_kib)
}
