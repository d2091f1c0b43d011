//! Tests failure detection on a child process that is killed, stopped or continued. The child is
//! another instance of this test binary.

use std::env;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use aqueduct::detect::{HeartbeatsConfig, Monitor, PeerEvent, Verdict};
use aqueduct::{Listener, Stream};
use aqueduct_testkit::wait::{loopbacks, with_watchdog};

/// The environment variable that gives the child its listening address.
const LISTEN: &str = "AQUEDUCT_TEST_BEATS_AT";
const SECOND: Duration = Duration::from_secs(1);

/// The entry point of the child process. Does nothing when run as an ordinary test.
#[test]
fn child() {
    let Ok(addr) = env::var(LISTEN) else { return };
    let addr: SocketAddr = addr.parse().expect("an address");
    let listener = Listener::bind(addr).expect("a free port");
    println!("listening {}", listener.local_addr().expect("bound"));
    let monitor = Monitor::start(HeartbeatsConfig::default(), |_| {}).expect("a thread");
    let mut streams = Vec::new();
    for (number, stream) in listener.incoming().enumerate() {
        let stream = stream.expect("a connection");
        monitor.attach(number, &stream).expect("datagrams");
        streams.push(stream);
    }
}

/// A child process that sends a heartbeat every 100 ms, and the monitor that watches it.
struct MonitoredChild {
    child: Child,
    events: Receiver<PeerEvent<&'static str>>,
    _monitor: Monitor<&'static str>,
    _stream: Stream,
}

impl MonitoredChild {
    fn start(addr: SocketAddr) -> Self {
        let mut child = Command::new(env::current_exe().expect("this binary"))
            .args([
                "--exact",
                "blocking::detect::child",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(LISTEN, addr.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this binary runs");
        let stdout = BufReader::new(child.stdout.take().expect("piped"));
        let to = stdout
            .lines()
            .map_while(Result::ok)
            .find_map(|line| Some(line.split_once("listening ")?.1.trim().to_owned()))
            .expect("the child prints its address");
        let stream = Stream::connect(to).expect("the child listens");
        let (events_tx, events) = mpsc::channel();
        let monitor = Monitor::start(HeartbeatsConfig::default(), move |event| {
            drop(events_tx.send(event))
        });
        let monitor = monitor.expect("a thread");
        monitor
            .attach("child", &stream)
            .expect("the child takes datagrams");
        let watched = MonitoredChild {
            child,
            events,
            _monitor: monitor,
            _stream: stream,
        };
        assert_eq!(
            watched.events.recv_timeout(10 * SECOND),
            Ok(PeerEvent::Up("child"))
        );
        // Give the detector time to learn the normal heartbeat intervals.
        watched.settle();
        watched
    }

    /// Waits until the child is up and two seconds pass without an alarm.
    ///
    /// On a busy machine, the child may stall and be correctly reported as down in the meantime.
    /// The simulator's tests check that there are no false alarms.
    fn settle(&self) {
        let mut is_up = true;
        for _ in 0..20 {
            match self.next_alarm(2 * SECOND) {
                None if is_up => return,
                None => {}
                Some(event) => is_up = event == PeerEvent::Up("child"),
            }
        }
        panic!("the child's state does not settle");
    }

    /// Returns the next event other than `Suspect`, or `None` if no event arrives for `within`.
    fn next_alarm(&self, within: Duration) -> Option<PeerEvent<&'static str>> {
        loop {
            match self.events.recv_timeout(within) {
                Ok(PeerEvent::Suspect(..)) => {}
                Ok(event) => return Some(event),
                Err(RecvTimeoutError::Timeout) => return None,
                Err(RecvTimeoutError::Disconnected) => panic!("the monitor has ended"),
            }
        }
    }

    #[cfg(unix)]
    fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let status = Command::new("kill")
            .args([name, &pid])
            .status()
            .expect("kill runs");
        assert!(status.success(), "kill {name}");
    }
}

impl Drop for MonitoredChild {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the test measures the detection time"
)]
fn now() -> Instant {
    Instant::now()
}

/// Runs a case that mostly waits with IPv4 and IPv6 at the same time.
fn each_ip_at_once(case: fn(SocketAddr)) {
    std::thread::scope(|scope| {
        for ip in loopbacks() {
            scope.spawn(move || with_watchdog(move || case(SocketAddr::new(ip, 0))));
        }
    });
}

#[test]
fn killed_process_is_detected_within_a_second() {
    each_ip_at_once(|addr| {
        let mut watched = MonitoredChild::start(addr);
        let killed_at = now();
        watched.child.kill().expect("SIGKILL");
        // The kernel reports the closed port before the heartbeats time out, which shows that the
        // process died. A heartbeat timeout alone would give the verdict `PathDead`.
        let event = watched.next_alarm(10 * SECOND);
        let after = killed_at.elapsed();
        println!("{event:?} after {after:?}");
        assert_eq!(event, Some(PeerEvent::Down("child", Verdict::ProcessDead)));
        assert!(after <= SECOND, "{after:?}");
    });
}

#[cfg(unix)]
#[test]
fn process_is_reported_down_on_sigstop_and_up_on_sigcont() {
    each_ip_at_once(|addr| {
        let watched = MonitoredChild::start(addr);
        watched.signal("-STOP");
        let event = watched.next_alarm(10 * SECOND);
        assert_eq!(event, Some(PeerEvent::Down("child", Verdict::PathDead)));
        assert_eq!(
            watched.next_alarm(2 * SECOND),
            None,
            "it stays stopped for three seconds"
        );
        watched.signal("-CONT");
        assert_eq!(
            watched.next_alarm(10 * SECOND),
            Some(PeerEvent::Up("child"))
        );
        watched.settle();
    });
}
