//! Tests of the tokio API, including cancelled futures, dropped runtimes, and streams that are used
//! from both tasks and threads.
//!
//! In addition, `tests/shell/tokio_suite.sh` runs tokio's own TCP tests over this API. `simulated`
//! repeats the cases that need no real socket over `aqueduct::sim::tokio`, whose hosts `world` tests.

mod cancel;
mod datagrams;
mod dual;
mod endpoint;
mod mixed;
mod monitor;
mod names;
mod pipeline;
mod readiness;
mod rescue;
mod runtimes;
mod simulated;
mod socket;
mod udp;
mod world;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::wait::with_watchdog;
use tokio::runtime::{Builder, Runtime};

/// The kind of tokio runtime: current-thread, or multi-thread with two workers.
#[derive(Clone, Copy, Debug)]
enum Flavor {
    CurrentThread,
    MultiThread,
}

const FLAVORS: [Flavor; 2] = [Flavor::CurrentThread, Flavor::MultiThread];

impl Flavor {
    fn build(self) -> Runtime {
        let mut builder = match self {
            Flavor::CurrentThread => Builder::new_current_thread(),
            Flavor::MultiThread => Builder::new_multi_thread(),
        };
        builder.worker_threads(2).enable_all().build().unwrap()
    }
}

/// Runs the case in a runtime of each flavor, under a watchdog.
#[track_caller]
fn in_each_flavor<F: Future<Output = ()>>(case: impl Fn() -> F + Clone + Send + 'static) {
    for flavor in FLAVORS {
        println!("{flavor:?}");
        let case = case.clone();
        with_watchdog(move || flavor.build().block_on(case()));
    }
}

/// Returns the client and server ends of a new connection.
async fn pair() -> (Stream, Stream) {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let client = Stream::connect(listener.local_addr().unwrap()).await;
    let (server, _) = listener.accept().await.unwrap();
    (client.unwrap(), server)
}

/// Polls `future` up to `most` times. Drops it and returns `None` if it is still pending.
async fn within_polls<F: Future>(most: usize, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut polls = 0;
    poll_fn(|cx| {
        polls += 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if polls >= most => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}
