//! Concurrent calls on one connection, each of which gets its request back.

mod framing;
mod rpc;

use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aqueduct_benchkit::now;
use aqueduct_benchkit::pattern::{Pattern, SLICE_MAX};
use aqueduct_benchkit::statistics::nanos;
use aqueduct_transports::stream::Tasks;
use bytes::{Buf, Bytes};
use tokio::task::JoinSet;

pub(crate) use self::framing::Framing;
use super::{Amount, Figures, Scenario, Workloads, figures, wide, wrong};
use crate::system;

const SMALL: usize = 100;
const LARGE: usize = 4 << 20;

/// The client of a protocol for calls.
pub(crate) trait Caller: Sized + Send + Sync + 'static {
    /// Announces its address, and answers each call with [`respond`] in a task of its own.
    fn serve(at: SocketAddr) -> impl Future<Output = io::Result<()>> + Send;
    fn connect(server: SocketAddr) -> impl Future<Output = io::Result<Self>> + Send;
    fn call(&self, request: Bytes) -> impl Future<Output = io::Result<Bytes>> + Send;
}

/// Returns the request, or the server's CPU time in nanoseconds if the request is empty.
fn respond(request: Bytes) -> Bytes {
    match request.is_empty() {
        true => Bytes::copy_from_slice(&nanos(system::processor_time()).to_be_bytes()),
        false => request,
    }
}

/// Runs the scenarios with the protocol of `C`, on tokio.
pub(crate) struct Calls<C>(PhantomData<C>);

impl<C: Caller> Calls<C> {
    pub(crate) fn boxed() -> Box<dyn Workloads> {
        Box::new(Calls::<C>(PhantomData))
    }
}

impl<C: Caller> Workloads for Calls<C> {
    fn serve(&self, _: Scenario, at: SocketAddr, _: &Amount) -> io::Result<()> {
        Tasks::tokio()?.run(C::serve(at))
    }

    fn measure(&self, scenario: Scenario, to: SocketAddr, amount: &Amount) -> io::Result<Figures> {
        let (callers, len) = match scenario {
            Scenario::Calls1 => (1, SMALL),
            Scenario::Calls8 => (8, SMALL),
            Scenario::Calls64 => (64, SMALL),
            Scenario::LargeCalls => (1, LARGE),
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        Tasks::tokio()?.run(measure::<C>(to, callers, len, amount.time()))
    }
}

async fn measure<C: Caller>(
    server: SocketAddr,
    callers: u64,
    len: usize,
    time: Duration,
) -> io::Result<Figures> {
    let (client, pattern) = (Arc::new(C::connect(server).await?), Pattern::new());
    let request = |caller| {
        let piece = |at| pattern.slice(caller, wide(at), (len - at).min(SLICE_MAX));
        Bytes::from(Vec::from_iter((0..len).step_by(SLICE_MAX).map(piece)).concat())
    };
    let requests = Vec::from_iter((0..callers).map(request));
    call_until(&client, &requests, now() + time / 4).await?;
    let (before, begin) = (processor_time(&*client).await?, now());
    let count = call_until(&client, &requests, begin + time).await? as f64;
    let rate = count / begin.elapsed().as_secs_f64();
    let used = processor_time(&*client).await? - before;
    Ok(figures([
        ("a second", rate),
        ("CPU us", used.as_secs_f64() * 1e6 / count),
    ]))
}

/// Returns the CPU time of both processes.
async fn processor_time(client: &impl Caller) -> io::Result<Duration> {
    let theirs = client.call(Bytes::new()).await?.try_get_u64()?;
    Ok(system::processor_time() + Duration::from_nanos(theirs))
}

/// Repeats each request in a task of its own, and returns the number of calls.
async fn call_until<C: Caller>(
    client: &Arc<C>,
    requests: &[Bytes],
    end: Instant,
) -> io::Result<u64> {
    let repeat = |request: &Bytes| {
        let (client, request) = (client.clone(), request.clone());
        async move {
            let mut count = 0;
            while now() < end {
                if client.call(request.clone()).await? != request {
                    return Err(wrong("the response differs from the request"));
                }
                count += 1;
            }
            Ok(count)
        }
    };
    let callers = JoinSet::from_iter(requests.iter().map(repeat));
    callers.join_all().await.into_iter().sum()
}
