//! Checks that service discovery works on executors other than tokio.

use aqueduct::discovery::tokio::Resolve;
use aqueduct_testkit::wait::block_on;

#[test]
fn service_discovery_resolves_host_names_without_a_runtime() {
    let addresses = block_on("localhost:7000".resolve()).unwrap();
    assert!(addresses[0].ip().is_loopback() && addresses[0].port() == 7_000);
}
