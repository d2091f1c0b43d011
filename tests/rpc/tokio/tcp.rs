//! Both RPC APIs over TCP alone.

use aqueduct::{Config, TcpMode};
use aqueduct_testkit::wait::{bytes, eventually};

use super::both_apis::{Host, Pool, each_api, short_backoff};

#[test]
fn pools_call_and_reconnect_over_tcp() {
    each_api(|api| {
        let config = Config::new().with_tcp(TcpMode::Only);
        let host = Host::new(api, &config);
        host.start(None, |call| Ok(call.body));
        let pool = Pool::to(api, host.address, config, short_backoff());
        for len in [0, 100, 500_000] {
            assert!(pool.call(bytes(1, len)).unwrap() == bytes(1, len));
        }
        host.reset();
        eventually("the pool reconnects", || {
            pool.call("again").is_ok_and(|it| it == "again")
        });
    });
}
