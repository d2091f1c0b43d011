//! The async cases on real sockets, in a current-thread and a multi-thread runtime.

#[path = "asynchronous.rs"]
mod asynchronous;

use aqueduct::tokio::{Listener, Stream};
use aqueduct_testkit::wait::with_watchdog;
use tokio::runtime::Builder;

#[track_caller]
fn in_each_flavor<F: Future<Output = ()>>(case: impl Fn() -> F + Clone + Send + 'static) {
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let case = case.clone();
        with_watchdog(move || {
            let runtime = builder.worker_threads(2).enable_all().build().unwrap();
            runtime.block_on(case());
        });
    }
}

async fn pair() -> (Stream, Stream) {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let client = Stream::connect(listener.local_addr().unwrap()).await;
    (client.unwrap(), listener.accept().await.unwrap().0)
}
