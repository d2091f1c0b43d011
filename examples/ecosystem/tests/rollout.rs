//! Servers upgrade from TCP and roll back, while clients of both kinds send requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aqueduct::dual::tokio::{Connector, Listener};
use aqueduct::monitor::Monitor;
use aqueduct_ecosystem::grpc;
use axum::Router;
use axum::routing::{get, post};
use http::Request;
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::rt::TokioExecutor;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

/// The numbers of the requests that any server has handled.
type Handled = Arc<Mutex<Vec<u64>>>;

struct Server {
    address: SocketAddr,
    monitor: Option<Monitor>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<std::io::Result<()>>,
}

impl Server {
    async fn start(address: SocketAddr, is_upgraded: bool, handled: &Handled) -> Server {
        if is_upgraded {
            let listener = Listener::bind(address).await.unwrap();
            Server::serve(Some(listener.monitor()), listener, handled.clone())
        } else {
            let listener = tokio::net::TcpListener::bind(address).await.unwrap();
            Server::serve(None, listener, handled.clone())
        }
    }

    fn serve(
        monitor: Option<Monitor>,
        listener: impl axum::serve::Listener<Addr = SocketAddr>,
        handled: Handled,
    ) -> Server {
        let echo = move |body: String| async move {
            handled.lock().unwrap().push(body.parse().unwrap());
            body
        };
        let router = Router::new()
            .route("/health", get("ok"))
            .route("/", post(echo));
        let (address, (stop, stopped)) = (listener.local_addr().unwrap(), oneshot::channel());
        let serve =
            axum::serve(listener, router).with_graceful_shutdown(async { _ = stopped.await });
        Server {
            address,
            monitor,
            stop,
            task: tokio::spawn(serve.into_future()),
        }
    }

    /// Makes the request of a health probe, with curl.
    fn assert_healthy(&self) {
        let url = format!("http://{}/health", self.address);
        let curl = Command::new("curl")
            .args(["-fsm", "30", "--noproxy", "*", &url])
            .output();
        assert_eq!(curl.expect("curl is installed").stdout, b"ok");
    }
}

#[derive(Default)]
struct Load {
    next: AtomicU64,
    answered: Mutex<BTreeSet<u64>>,
    is_done: AtomicBool,
}

impl Load {
    /// Sends each request to the next server. If it cannot connect, it tries another.
    async fn run(
        self: Arc<Self>,
        connector: impl Connect + Clone + Send + Sync + 'static,
        servers: Vec<SocketAddr>,
    ) {
        let client = Client::builder(TokioExecutor::new()).build(connector);
        let mut servers = servers.iter().cycle();
        while !self.is_done.load(Relaxed) {
            let number = self.next.fetch_add(1, Relaxed);
            for server in &mut servers {
                let request = Request::post(format!("http://{server}/")).body(number.to_string());
                match client.request(request.unwrap()).await {
                    Ok(response) => {
                        let body = response.into_body().collect().await.unwrap().to_bytes();
                        assert_eq!(body, number.to_string());
                        self.answered.lock().unwrap().insert(number);
                    }
                    Err(error) if error.is_connect() => continue,
                    // With either protocol, a server may close just as a request arrives.
                    Err(_) => {}
                }
                break;
            }
        }
    }

    async fn wait_for_answers(&self) {
        let count = || self.answered.lock().unwrap().len();
        let goal = count() + 3_000;
        while count() < goal {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_and_rollback_repeat_no_request() {
    let (handled, load) = (Handled::default(), Arc::<Load>::default());
    let (mut servers, mut clients) = (Vec::new(), JoinSet::new());
    for _ in 0..3 {
        servers.push(Server::start(([127, 0, 0, 1], 0).into(), false, &handled).await);
    }
    let addresses = Vec::from_iter(servers.iter().map(|it| it.address));
    for _ in 0..50 {
        clients.spawn(load.clone().run(Connector::default(), addresses.clone()));
        clients.spawn(load.clone().run(HttpConnector::new(), addresses.clone()));
    }
    for is_upgrade in [true, true, true, false, false, false] {
        load.wait_for_answers().await;
        let old = servers.remove(0);
        // Clients keep their TCP connections, and prefer TCP for a while. A new one finds aqueduct.
        while (old.monitor.as_ref()).is_some_and(|it| it.totals().bytes_received < 10_000) {
            clients.spawn(load.clone().run(Connector::default(), addresses.clone()));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        drop(old.stop);
        old.task.await.unwrap().unwrap();
        servers.push(Server::start(old.address, is_upgrade, &handled).await);
        servers.iter().for_each(Server::assert_healthy);
    }
    load.wait_for_answers().await;
    load.is_done.store(true, Relaxed);
    clients.join_all().await;
    let (mut handled, answered) = (handled.lock().unwrap(), load.answered.lock().unwrap());
    println!(
        "{} of {:?} requests were answered",
        answered.len(),
        load.next
    );
    handled.sort_unstable();
    assert!(
        handled.iter().eq(answered.iter()),
        "a request was repeated, or its answer lost"
    );
}

#[tokio::test]
async fn a_tonic_server_answers_clients_of_every_kind() {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let (address, monitor) = (listener.local_addr().unwrap(), listener.monitor());
    tokio::spawn(grpc::serve_dual(listener));
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let plain = endpoint.connect().await;
    grpc::call_over(plain.unwrap(), address).await.unwrap();
    assert_eq!(monitor.totals().accepted, 0);
    grpc::call(address).await.unwrap();
    assert_eq!(monitor.totals().accepted, 1);
    let dual = endpoint.connect_with_connector(Connector::default()).await;
    grpc::call_over(dual.unwrap(), address).await.unwrap();
}
