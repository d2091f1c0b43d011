//! Runs the cases of the async API over `aqueduct::sim::tokio`, with both ends on one host.

pub(crate) use aqueduct::sim::tokio::{Listener, Stream};
use aqueduct::sim::{seed, tokio::World};

/// A simulated host has only one flavor of runtime.
pub(crate) fn in_each_flavor<F: Future<Output = ()> + 'static>(case: impl Fn() -> F) {
    let mut world = World::new(seed(1));
    let host = world.add_host("host");
    world.block_on(host, case());
}

pub(crate) async fn pair() -> (Stream, Stream) {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let client = Stream::connect(listener.local_addr().unwrap()).await;
    (client.unwrap(), listener.accept().await.unwrap().0)
}
