//! Closing connections: every order of FINs, half-close, drop, linger and reset.

use std::io::ErrorKind;

use aqueduct::config::Config;
use aqueduct::error::{CloseReason, ResetCode};
use aqueduct::protocol::connection::{Linger, ReadError, WriteError};
use aqueduct::sim::apps::{Ending, Transfer};
use aqueduct::sim::{Fate, Io, Link};

use crate::sim::{Pair, ms, secs};

fn path() -> Link {
    Link::new()
        .rate_bits(50_000_000)
        .queue_bytes(200_000)
        .delay(ms(20))
}

/// Both sides close at the same time, with data in flight in both directions.
#[test]
fn simultaneous_close_delivers_everything() {
    let mut pair = Pair::new(1, path());
    pair.listen(|| Transfer::send(100_000).label(1).expecting(2));
    let key = pair.connect(Transfer::send(100_000).label(2).expecting(1));
    pair.run_to_close(key, secs(20));
    assert_eq!(pair.sim.report(key).read, 100_000);
    assert_eq!(pair.sim.report(pair.peer(key)).read, 100_000);
}

/// After the client shuts down its write side, the server still sends 1 MiB.
#[test]
fn half_close_keeps_other_direction_open() {
    let mut pair = Pair::new(2, path());
    pair.listen(|| Transfer::send(1 << 20).label(1).ending(Ending::AfterPeer));
    let key = pair.connect(Transfer::send(10).label(2).expecting(1));
    pair.run_to_close(key, secs(20));
    assert_eq!(pair.sim.report(key).read, 1 << 20);
    assert!(pair.sim.report(key).end_at.is_some());
}

/// The stream is dropped while up to 1 MiB is still unsent.
#[test]
fn dropped_stream_delivers_buffered_data() {
    let mut pair = Pair::new(3, path());
    pair.listen(|| Transfer::sink().expecting(4));
    let key = pair.connect(Transfer::send(1 << 20).label(4).ending(Ending::Drop));
    pair.run_to_close(key, secs(30));
    assert_eq!(pair.sim.report(pair.peer(key)).read, 1 << 20);
    assert!(pair.sim.is_delivered(key));
}

/// Closing with a linger timeout delivers the data if it fits in that time, and resets otherwise.
#[test]
fn linger_delivers_data_or_resets_on_timeout() {
    for (linger, delivered) in [(ms(0), false), (ms(50), false), (secs(10), true)] {
        let mut pair = Pair::new(4, path());
        pair.listen(Transfer::sink);
        let key = pair.connect(|_: &mut Io<'_>| {});
        pair.sim.run_for(ms(100));
        pair.sim.with(key, |io| io.write(&vec![1; 1 << 20]));
        let written = pair.sim.report(key).written;
        pair.sim.with(key, |io| io.release(Linger::For(linger)));
        pair.run_to_close(key, secs(60));
        let report = pair.sim.report(pair.peer(key)).clone();
        assert_eq!(report.read == written, delivered, "{linger:?}: {report:?}");
        let reset = report.failure == Some(CloseReason::Reset(ResetCode::ABORTED));
        assert_eq!(reset, !delivered, "{linger:?}: {report:?}");
    }
}

/// The server closes with unread data. The client receives the server's bytes and then a reset
/// (tests/COVERAGE.md, rows 3, 5 and 22).
#[test]
fn close_with_unread_data_sends_queued_data_before_reset() {
    let mut pair = Pair::new(5, path());
    let mut is_done = false;
    pair.listen(move || {
        move |io: &mut Io<'_>| {
            if !is_done && io.connection().is_readable() {
                is_done = true;
                assert_eq!(io.write(&[7; 5_000]), Ok(5_000));
                io.close();
            }
        }
    });
    let key = pair.connect(Transfer::send(2_000).ending(Ending::Stay));
    assert!(
        pair.sim
            .run_until(secs(5), |sim| sim.report(key).failure.is_some())
    );
    let report = pair.sim.report(key);
    assert_eq!(
        report.read, 5_000,
        "what was sent before the reset is readable"
    );
    assert_eq!(report.failure, Some(CloseReason::Reset(ResetCode::UNREAD)));
}

/// After a reset, reads return the data already received, then the error once, then EOF
/// (tests/COVERAGE.md, row 5).
#[test]
fn reset_is_reported_once_after_buffered_data() {
    let mut pair = Pair::new(6, path());
    pair.listen(|| |_: &mut Io<'_>| {});
    let key = pair.connect(|_: &mut Io<'_>| {});
    pair.sim.run_for(ms(200));
    assert_eq!(pair.sim.with(key, |io| io.write(&[9; 300])), Some(Ok(300)));
    pair.sim.run_for(ms(200));
    pair.sim
        .with(key, |io| io.abort(ResetCode::from_application(300)));
    pair.sim.run_for(ms(200));
    let peer = pair.peer(key);
    let reset = CloseReason::Reset(ResetCode::new(300));
    pair.sim.with(peer, |io| {
        let mut buffer = [0; 1_000];
        assert_eq!(io.read(&mut buffer), Ok(300));
        assert_eq!(io.read(&mut buffer), Err(ReadError::Failed(reset.clone())));
        assert_eq!(io.read(&mut buffer), Ok(0));
        assert_eq!(io.write(b"x"), Err(WriteError::Closed));
        assert_eq!(reset.kind(), ErrorKind::ConnectionReset);
    });
}

/// A second shutdown has no effect, and a write after shutdown fails.
#[test]
fn writing_after_shutdown_is_an_error() {
    let mut pair = Pair::new(7, path());
    pair.listen(Transfer::sink);
    let key = pair.connect(|_: &mut Io<'_>| {});
    pair.sim.run_for(ms(200));
    pair.sim.with(key, |io| {
        io.shutdown_write();
        io.shutdown_write();
        assert_eq!(io.write(b"x"), Err(WriteError::Closed));
    });
    pair.sim.run_for(secs(1));
    assert!(pair.sim.report(pair.peer(key)).end_at.is_some());
}

/// The FIN arrives before some of the data, but EOF is reported only after the last byte.
#[test]
fn reordered_fin_does_not_truncate_stream() {
    let mut pair = Pair::new(8, path());
    pair.sim.filter(pair.client, pair.server, |passing| {
        match passing
            .packet()
            .filter(|packet| packet.kind() == aqueduct::protocol::wire::Kind::Data)
        {
            Some(packet) if !packet.flags.fin => Fate::Delay(ms(passing.index * 7 % 40)),
            _ => Fate::Pass,
        }
    });
    pair.upload(100_000, secs(20));
}

/// The ACK of the passive closer's FIN is lost. The side in TIME_WAIT acknowledges the
/// retransmitted FIN.
#[test]
fn time_wait_acknowledges_retransmitted_fin() {
    for lost in 1..6 {
        let mut pair = Pair::new(9, path());
        let (mut fin_at, mut left) = (false, lost);
        let (client, server) = (pair.client, pair.server);
        let seen = std::rc::Rc::new(std::cell::Cell::new(false));
        let passive_fin = std::rc::Rc::clone(&seen);
        pair.sim.filter(server, client, move |passing| {
            fin_at |= passing.packet().is_some_and(|packet| packet.flags.fin);
            passive_fin.set(fin_at);
            Fate::Pass
        });
        pair.sim.filter(client, server, move |_| {
            if seen.get() && left > 0 {
                left -= 1;
                return Fate::Drop;
            }
            Fate::Pass
        });
        pair.listen(Transfer::sink);
        let key = pair.connect(Transfer::send(1_000));
        pair.run_to_close(key, secs(120));
        assert_eq!(pair.sim.report(pair.peer(key)).failure, None);
    }
}

/// A dropped stream leaves FIN_WAIT_2 after one minute.
#[test]
fn an_orphan_in_fin_wait_2_is_freed() {
    let mut pair = Pair::new(10, path());
    pair.listen(|| Transfer::sink().ending(Ending::Stay));
    let key = pair.connect(Transfer::send(100).ending(Ending::Drop));
    assert!(
        pair.sim
            .run_until(secs(5), |sim| sim.bytes_delivered() == 100)
    );
    let begin = pair.sim.now();
    assert!(pair.sim.run_until(secs(100), |sim| sim.is_closed(key)));
    let took = pair.sim.now() - begin;
    assert!((secs(59)..secs(62)).contains(&took), "{took:?}");
}

/// Data sent to a stream that the peer has dropped is answered with a reset.
#[test]
fn sending_to_dropped_stream_causes_reset() {
    let mut pair = Pair::new(11, path());
    pair.listen(|| Transfer::send(0).ending(Ending::Drop));
    let key = pair.connect(|_: &mut Io<'_>| {});
    pair.sim.run_for(secs(1));
    pair.sim
        .with(key, |io| assert_eq!(io.read(&mut [0; 10]), Ok(0)));
    assert_eq!(
        pair.sim.with(key, |io| io.write(b"anyone?")),
        Some(Ok(7)),
        "the first write may pass"
    );
    pair.sim.run_for(secs(1));
    let second = pair
        .sim
        .with(key, |io| io.write(b"anyone?"))
        .expect("still there");
    assert!(second.is_err(), "{second:?}");
}

/// A FIN is sent and acknowledged even if the receive window is zero.
#[test]
fn fin_is_acknowledged_despite_zero_window() {
    let mut pair = Pair::new(12, path());
    let small = Config::default().with_receive_window(8_192);
    pair.sim.listen(pair.server, small, || {
        Transfer::sink().reads_after(secs(20))
    });
    let key = pair.connect(Transfer::send(8_192).ending(Ending::Shutdown));
    pair.sim.run_for(secs(10));
    let state = pair.sim.info(key).expect("open").state;
    assert_eq!(
        state,
        aqueduct::protocol::connection::TcpState::FinWait2,
        "acknowledged before it was read"
    );
    pair.run_to_close(key, secs(60));
    assert!(pair.sim.is_delivered(key));
}

/// No state or timer remains once both sides have closed and TIME_WAIT has expired.
#[test]
fn closed_connections_free_all_state() {
    let mut pair = Pair::new(13, path());
    pair.listen(Transfer::sink);
    for _ in 0..20 {
        let key = pair.connect(Transfer::send(1_000));
        pair.run_to_close(key, secs(10));
    }
    assert!(
        pair.sim.run_to_end(secs(300)),
        "some timer never ends: {:?}",
        pair.sim
    );
    for host in [pair.client, pair.server] {
        assert_eq!(pair.sim.endpoint_len(host), (0, 0));
    }
}

#[test]
fn zero_linger_resets_peer_immediately() {
    let mut pair = Pair::new(14, path());
    pair.listen(|| |_: &mut Io<'_>| {});
    let key = pair.connect(|_: &mut Io<'_>| {});
    pair.sim.run_for(ms(200));
    let peer = pair.peer(key);
    pair.sim.with(key, |io| io.release(Linger::For(ms(0))));
    pair.sim.run_for(ms(30));
    let error = pair
        .sim
        .with(peer, |io| io.take_error())
        .expect("still there");
    assert_eq!(error, Some(CloseReason::Reset(ResetCode::ABORTED)));
}
