//! Finds out whether a node runs at an address, for commands that must not act beside one.

use std::time::Duration;

use aqueduct_net::StreamError;
use aqueduct_net::tokio::Stream;
use aqueduct_proto::Config;
use aqueduct_proto::error::CloseReason;

/// A node that is starting or stopping may fail one attempt, and a packet may be lost.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What was found at an address.
#[derive(Clone, Debug)]
pub enum Probe<T> {
    /// A node runs there.
    Running(T),
    /// The host reports that nothing listens on the port, or a firewall rejects the packets.
    Closed,
    /// The host cannot be reached, for this reason. It may be down, or cut off and running.
    Unreachable(String),
    /// Something listens there, but gave no status for this reason, such as a missing key.
    Refused(String),
}

/// Connects to an address within `timeout`, and lets `ask` fetch the status of the node there.
///
/// # Cancel safety
/// As that of `ask`.
pub async fn probe<T, F: Future<Output = Result<T, String>>>(
    address: &str,
    transport: &Config,
    timeout: Duration,
    ask: impl Fn(Stream) -> F,
) -> Probe<T> {
    let once = || async {
        match tokio::time::timeout(timeout, Stream::connect_with(address, transport)).await {
            Err(_) => Probe::Unreachable("no response".into()),
            Ok(Err(error)) => classify(&error),
            Ok(Ok(stream)) => ask(stream)
                .await
                .map_or_else(Probe::Refused, Probe::Running),
        }
    };
    let mut probe = once().await;
    for _ in 1..ATTEMPTS {
        if matches!(probe, Probe::Running(_) | Probe::Closed) {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        probe = once().await;
    }
    probe
}

fn classify<T>(error: &std::io::Error) -> Probe<T> {
    let reason = match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(StreamError::Failed { reason, .. }) => Some(reason),
        _ => None,
    };
    match reason {
        Some(CloseReason::Refused) => Probe::Closed,
        Some(
            CloseReason::ConnectTimedOut { .. }
            | CloseReason::Unreachable(_)
            | CloseReason::OtherServer,
        )
        | None => Probe::Unreachable(error.to_string()),
        Some(_) => Probe::Refused(error.to_string()),
    }
}
