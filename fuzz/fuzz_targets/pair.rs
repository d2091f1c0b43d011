//! Runs two real endpoints over a hostile network. The data read must always be a prefix of the
//! data written, which the simulator checks.
//!
//! The input makes the network drop, duplicate, delay, corrupt and replay datagrams. It does not
//! forge checksums, because the unencrypted protocol offers no protection against that.

#![no_main]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use aqueduct::config::Config;
use aqueduct::error::ResetCode;
use aqueduct::protocol::connection::Linger;
use aqueduct::sim::{ConnectionKey, Fate, Io, Link, Sim};
use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;

/// The limit on simulator events per wait. It is enough for a connection's whole lifetime, but
/// keeps each fuzz input fast.
const STEPS_MAX: u32 = 20_000;

#[derive(Arbitrary, Debug)]
struct Input {
    seed: u64,
    delay_micros: u16,
    windows: [u16; 2],
    fates: Vec<Fault>,
    ops: Vec<Op>,
}

/// The fault that the network applies to the next datagram.
#[derive(Arbitrary, Debug, Clone)]
enum Fault {
    Pass,
    Drop,
    Copies(u8),
    Delay(u16),
    Flip(u16, u8),
    Cut(u16),
    Extend(u8),
    Replay(u8),
    Garbage(Vec<u8>),
}

/// An application call, a wait or a host failure.
#[derive(Arbitrary, Debug)]
enum Op {
    Write { client: bool, len: u16 },
    Read { client: bool, len: u16 },
    ShutdownWrite { client: bool },
    ShutdownRead { client: bool },
    Close { client: bool },
    Linger { client: bool, millis: u16 },
    Abort { client: bool, code: u16 },
    Wait { millis: u16 },
    Rebind,
    Restart { client: bool },
    Exit { client: bool },
}

fuzz_target!(|input: Input| {
    let mut sim = Sim::new(input.seed);
    sim.trace_mut().keep(0);
    let (client, server) = (sim.add_host("client"), sim.add_host("server"));
    let delay = Duration::from_micros(u64::from(input.delay_micros));
    sim.link(client, server, Link::new().delay(delay));
    let fates = Rc::new(RefCell::new(VecDeque::from(input.fates)));
    for (from, to) in [(client, server), (server, client)] {
        let fates = Rc::clone(&fates);
        let mut old: Vec<Vec<u8>> = Vec::new();
        sim.filter(from, to, move |passing| {
            let fate = fates.borrow_mut().pop_front().unwrap_or(Fault::Pass);
            let fate = decide(fate, passing.bytes, &old);
            if old.len() < 64 {
                old.push(passing.bytes.to_vec());
            }
            fate
        });
    }
    let config = |window: u16| Config::default().with_receive_window(u32::from(window).max(4_096));
    sim.listen(server, config(input.windows[0]), || |_: &mut Io<'_>| {});
    let key = sim.connect(
        client,
        server,
        config(input.windows[1]),
        |_: &mut Io<'_>| {},
    );
    for op in &input.ops {
        let peer = sim.accepted(server).first().copied();
        match *op {
            Op::Wait { millis } => run(&mut sim, Duration::from_millis(u64::from(millis))),
            Op::Rebind => sim.rebind(client),
            Op::Restart { client: true } => sim.restart(client),
            Op::Restart { client: false } => sim.restart(server),
            _ => perform(&mut sim, key, peer, op),
        }
    }
    run(&mut sim, Duration::from_secs(600));
});

fn decide(fate: Fault, bytes: &[u8], old: &[Vec<u8>]) -> Fate {
    let mut changed = bytes.to_vec();
    match fate {
        Fault::Pass => return Fate::Pass,
        Fault::Drop => return Fate::Drop,
        Fault::Copies(count) => return Fate::Copies(u32::from(count % 5)),
        Fault::Delay(millis) => return Fate::Delay(Duration::from_millis(u64::from(millis))),
        Fault::Replay(index) => {
            let old = old.get(usize::from(index) % old.len().max(1)).cloned();
            return Fate::Inject(old.into_iter().collect());
        }
        Fault::Garbage(bytes) => return Fate::Inject(vec![bytes]),
        Fault::Flip(at, bit) => {
            if let Some(byte) = changed.get_mut(usize::from(at) % bytes.len().max(1)) {
                *byte ^= 1 << (bit % 8);
            }
        }
        Fault::Cut(len) => changed.truncate(usize::from(len)),
        Fault::Extend(count) => changed.extend((0..count).map(|n| n ^ 0x55)),
    }
    Fate::Replace(changed)
}

fn perform(sim: &mut Sim, key: ConnectionKey, peer: Option<ConnectionKey>, op: &Op) {
    let of = |client: bool| if client { Some(key) } else { peer };
    let (is_client, verb): (bool, &dyn Fn(&mut Io<'_>)) = match *op {
        Op::Write { client, len } => (client, &move |io| {
            let bytes: Vec<u8> = (0..len).map(|n| (n ^ (n >> 8)).to_le_bytes()[0]).collect();
            let _ = io.write(&bytes);
        }),
        Op::Read { client, len } => (client, &move |io| {
            drop(io.read(&mut vec![0; usize::from(len)]))
        }),
        Op::ShutdownWrite { client } => (client, &|io| io.shutdown_write()),
        Op::ShutdownRead { client } => (client, &|io| io.shutdown_read()),
        Op::Close { client } => (client, &|io| io.close()),
        Op::Exit { client } => (client, &|io| {
            io.close();
            io.connection().hand_over_remainder();
        }),
        Op::Linger { client, millis } => (client, &move |io| {
            io.release(Linger::For(Duration::from_millis(u64::from(millis))));
        }),
        Op::Abort { client, code } => (client, &move |io| {
            io.abort(ResetCode::from_application(code))
        }),
        _ => return,
    };
    if let Some(key) = of(is_client) {
        sim.with(key, |io| {
            if !io.is_released() {
                verb(io);
            }
        });
    }
}

fn run(sim: &mut Sim, time: Duration) {
    let mut steps = 0;
    sim.run_until(time, |_| {
        steps += 1;
        steps > STEPS_MAX
    });
    assert!(steps <= STEPS_MAX, "the events do not end");
}
