//! A small HTTP server for probes and metrics.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout_at};

use crate::address::ListenAddress;

/// A further connection replaces the oldest, so that idle ones cannot make a health check fail.
const CONNECTIONS_MAX: usize = 64;
/// No connection is replaced before this age, so that a burst of requests is served whole.
const AGE_MIN: Duration = Duration::from_millis(100);
/// The timeout for a whole connection, which carries one request.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn bind(address: &str) -> Result<Vec<(TcpListener, SocketAddr)>, String> {
    let failed = |why: &dyn Display| format!("cannot serve HTTP on {address}: {why}");
    let addresses = ListenAddress::parse(address).map_err(|why| failed(&why))?;
    addresses.bind_tcp().map_err(|error| failed(&error))
}

/// Calls `respond` with the path of each request.
pub(crate) async fn serve(
    listener: TcpListener,
    respond: impl Fn(&str) -> Response<String> + Clone + Send + 'static,
) {
    let mut connections = JoinSet::new();
    let mut by_age = VecDeque::<(Instant, AbortHandle)>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Pause after a failed accept, because the process may be out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        if connections.len() >= CONNECTIONS_MAX
            && let Some((accepted, oldest)) = by_age.front()
            && timeout_at(*accepted + AGE_MIN, connections.join_next())
                .await
                .is_err()
        {
            oldest.abort();
            connections.join_next().await;
        }
        by_age.retain(|(_, task)| !task.is_finished());
        let respond = respond.clone();
        let service = service_fn(move |request| {
            std::future::ready(Ok::<_, Infallible>(respond(request.uri().path())))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        let task = connections.spawn(tokio::time::timeout(TIMEOUT, connection));
        by_age.push_back((Instant::now(), task));
    }
}

pub(crate) fn text(status: StatusCode, line: &str) -> Response<String> {
    response(status, "text/plain", format!("{line}\n"))
}

pub(crate) fn response(
    status: StatusCode,
    content_type: &'static str,
    body: String,
) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}
