//! Tests of the async heartbeat monitor.

use std::net::Shutdown;
use std::time::Duration;

use aqueduct::Config;
use aqueduct::detect::tokio::Monitor;
use aqueduct::detect::{Beat, HeartbeatsConfig, PeerEvent, Verdict};
use aqueduct::tokio::{Listener, Stream};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::streams::in_a_runtime;

type Events = UnboundedReceiver<PeerEvent<u32>>;

fn monitor() -> (Monitor<u32>, Events) {
    let config = HeartbeatsConfig::for_interval(Duration::from_millis(20));
    let (events_tx, events) = unbounded_channel();
    let monitor = Monitor::start(config, move |event| drop(events_tx.send(event)));
    (monitor.unwrap(), events)
}

async fn pair(listener: &Listener) -> (Stream, Stream) {
    let client = Stream::connect(listener.local_addr().unwrap()).await;
    (client.unwrap(), listener.accept().await.unwrap().0)
}

/// Returns the next event that matches the predicate. Skips others, which a busy machine can cause.
async fn wait_for_event(
    events: &mut Events,
    is_wanted: impl Fn(&PeerEvent<u32>) -> bool,
) -> PeerEvent<u32> {
    loop {
        let event = events.recv().await.unwrap();
        println!("{event:?}");
        if is_wanted(&event) {
            return event;
        }
    }
}

#[test]
fn monitor_reports_peer_as_up_stalled_restarted_then_down() {
    in_a_runtime(async || {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let (ours, theirs) = pair(&listener).await;
        let (here, mut events) = monitor();
        here.attach(7, &ours).unwrap();
        let (there, _events) = monitor();
        there.attach(1, &theirs).unwrap();
        wait_for_event(&mut events, |event| *event == PeerEvent::Up(7)).await;
        assert!(here.level(&7).is_some() && here.level(&8).is_none());

        // The peer's heartbeats stop, but its transport still sends ACKs.
        drop(there);
        wait_for_event(&mut events, |event| *event == PeerEvent::Stalled(7)).await;
        // The peer restarts with a new monitor and a new connection.
        let (again_ours, again_theirs) = pair(&listener).await;
        here.attach(7, &again_ours).unwrap();
        let (there, _events) = monitor();
        there.attach(1, &again_theirs).unwrap();
        wait_for_event(&mut events, |event| *event == PeerEvent::Restarted(7)).await;

        drop((there, again_theirs));
        let down = PeerEvent::Down(7, Verdict::ProcessDead);
        wait_for_event(&mut events, |event| *event == down).await;
        here.detach(&7);
        assert_eq!(here.level(&7), None);
    });
}

#[test]
fn dropping_a_monitor_releases_its_streams() {
    in_a_runtime(async || {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let (ours, theirs) = pair(&listener).await;
        let (here, _events) = monitor();
        here.attach(7, &ours).unwrap();
        drop(ours);
        let mut buf = [0; 64];
        assert!(
            theirs.recv_datagram(&mut buf).await.unwrap() > 0,
            "a heartbeat"
        );
        drop(here);
        while theirs.recv_datagram(&mut buf).await.is_ok() {}
    });
}

#[test]
fn monitoring_a_closed_stream_reports_the_peer_down() {
    in_a_runtime(async || {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let (reset, theirs) = pair(&listener).await;
        theirs.abort(256);
        let (closed, theirs) = pair(&listener).await;
        closed.blocking().shutdown(Shutdown::Write).unwrap();
        theirs.blocking().shutdown(Shutdown::Write).unwrap();
        // The third stream is aborted locally, with a received heartbeat still queued.
        let (aborted, peer) = pair(&listener).await;
        let beat = Beat {
            interval: Duration::from_millis(20),
            incarnation: 1,
            number: 1,
        };
        let received = aborted.info().packets_received;
        peer.blocking().send_datagram(&beat.encode()).unwrap();
        while aborted.info().packets_received == received {
            tokio::task::yield_now().await;
        }
        aborted.abort(256);
        for (stream, verdict) in [
            (reset, Verdict::ProcessDead),
            (closed, Verdict::ProcessDead),
            (aborted, Verdict::PathDead),
        ] {
            while stream.datagram_len_max().is_some() {
                tokio::task::yield_now().await;
            }
            let (task, mut task_events) = monitor();
            task.attach(7, &stream).unwrap();
            assert_eq!(task_events.recv().await, Some(PeerEvent::Down(7, verdict)));
            let (events_tx, mut events) = unbounded_channel();
            let on_event = move |event| drop(events_tx.send(event));
            let thread = aqueduct::detect::Monitor::start(HeartbeatsConfig::default(), on_event);
            let thread = thread.unwrap();
            thread.attach(7, stream.blocking()).unwrap();
            assert_eq!(events.recv().await, Some(PeerEvent::Down(7, verdict)));
        }
    });
}

#[test]
fn monitor_rejects_a_stream_without_datagram_support() {
    in_a_runtime(async || {
        let config = Config::default().with_datagram_max(0);
        let listener = Listener::bind_with("127.0.0.1:0", &config).await.unwrap();
        let (ours, _theirs) = pair(&listener).await;
        let error = monitor().0.attach(7, &ours).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::Unsupported);
    });
}
