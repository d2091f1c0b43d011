//! A server at its connection limit.

use aqueduct::msg::tokio::RpcServer;
use aqueduct::msg::{Hello, ServerConfig};
use aqueduct_testkit::wait::with_watchdog;
use tokio::io::empty;

fn echo(connections: usize) -> RpcServer {
    let config = ServerConfig::default().with_connections(connections);
    RpcServer::new(Hello::default(), config, |_, body| async { Ok(body) })
}

/// A search for each refusal would take 40 billion steps.
#[test]
fn refused_connection_does_not_search_the_others() {
    with_watchdog(|| {
        // The runtime never runs, so no connection ends.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().build().unwrap();
        let _entered = runtime.enter();
        let server = echo(20_000);
        for number in 0..2_000_000 {
            assert_eq!(server.serve_io(empty()).is_ok(), number < 20_000);
        }
    });
}
