//! The receive window while data waits behind a gap.

use std::time::Duration;

use crate::config::Config;
use crate::connection::tests::{Pair, flush_all, on_socket};
use crate::drive::SendOutcome;
use crate::limits::CHUNK_BYTES;
use crate::wire::{Kind, Meta, PacketBuilder, decode};

/// The peer sends `read` bytes too slowly to grow the window. It then leaves a gap, and keeps
/// sending one byte to each chunk of the window. Returns the receiver's window and memory.
fn after_endless_gap(config: Config, read: usize) -> (u64, usize) {
    let mut pair = Pair::open(config);
    for _ in 0..read / 16_384 {
        assert_eq!(pair.client.write(&[1; 16_384]), Ok(16_384));
        pair.run_for(Duration::from_millis(200));
        assert_eq!(pair.server().read(&mut [0; 16_384]), Ok(16_384));
    }
    let (mut now, mut number) = (pair.now, pair.client.recovery.next_number());
    let server = pair.server();
    assert_eq!(server.buffers.receiver.window(), 256 << 10);
    let meta = Meta {
        from: server.remote(),
        to_ip: None,
        ecn: None,
    };
    let mut at = read + 1;
    for _ in 0..20 {
        now += Duration::from_millis(50);
        while ((at - read) as u64) < server.buffers.receiver.window() {
            let (mut buffer, cid) = ([0; 64], Some(server.local_cid()));
            let mut packet = PacketBuilder::new(&mut buffer, Kind::Data, cid, number);
            packet.aux(u16::MAX);
            packet.offset(at as u64);
            packet.payload(b"x");
            let len = packet.finish();
            server.handle_packet(now, on_socket(&meta), &decode(&buffer[..len]).unwrap(), len);
            (at, number) = (at + CHUNK_BYTES, number.next());
        }
        let _ = flush_all(server, now, |_| SendOutcome::All);
    }
    (
        server.buffers.receiver.window(),
        server.buffers.receiver.memory(),
    )
}

#[test]
fn endless_gap_grows_window_by_bounded_amount() {
    let capped = Config::default().with_receive_window_max(1 << 20);
    for (config, read, bound) in [
        (Config::default(), 0, 256 << 10),
        (Config::default(), 512 << 10, 32 << 20),
        (capped, 512 << 10, 1 << 20),
    ] {
        let (window, memory) = after_endless_gap(config, read);
        assert_eq!(window, bound as u64);
        assert!(memory <= bound + bound / 32 + (16 << 10), "{memory}");
    }
}
