//! The parts of a connection's driver that are the same in the blocking and async APIs.

use std::sync::Arc;

use aqueduct_proto::time::Time;
use bytes::Bytes;

use super::calls::{Action, Calls, Signal};
use super::error::unknown_method;
use super::ext::Ext;
use super::session::{Request, Session};

/// The size of a read from the stream.
pub(super) const READ_BYTES: usize = 64 << 10;
/// The target size of a write, which is two full GSO batches. An urgent frame waits behind at most
/// one such write and the data in the stream's send buffer.
pub(super) const WRITE_BYTES: usize = 128 << 10;

/// Appends the session's output to `batch`, until the batch holds at least [`WRITE_BYTES`] or no
/// output is left.
pub(super) fn fill_batch(session: &mut Session, batch: &mut Vec<u8>) {
    while batch.len() < WRITE_BYTES && session.poll_output_into(batch) {}
}

/// A message from the peer that needs a handler.
pub(super) enum Incoming<S> {
    /// A call, with the signal that is raised when its caller stops waiting for the response.
    Call(Request, S),
    Oneway(u16, Ext, Bytes),
}

/// Receives a connection's incoming messages. The async driver calls it inside the runtime.
pub(super) type Handler<L> = Box<dyn Fn(&Arc<L>, Incoming<<L as LinkCore>::Signal>) + Send + Sync>;

/// A connection's state behind a lock, shared by threads or by tasks.
pub(super) trait LinkCore: Sized + Send + Sync + 'static {
    /// The cancellation signal of a handler.
    type Signal: Signal + Send + Sync + 'static;

    /// Runs `change` under the lock, then wakes the threads or tasks that it affects and
    /// dispatches its events.
    fn with<T>(self: &Arc<Self>, change: impl FnOnce(&mut Calls<Self::Signal>, Time) -> T) -> T;

    /// Runs the closure `read` under the lock, without waking anything.
    fn inspect<T>(&self, read: impl FnOnce(&Calls<Self::Signal>) -> T) -> T;

    /// Returns the time on the clock of the session's deadlines.
    fn now(&self) -> Time;

    /// Returns the handler of incoming messages. A client has none.
    fn handler(&self) -> Option<&Handler<Self>>;

    /// Called when the session ends, to wake any part of the driver that [`LinkCore::with`] does
    /// not wake.
    fn on_closed(&self) {}

    /// Ends the session and fails its open calls.
    fn close(self: &Arc<Self>, why: &str) {
        self.with(|core, _| core.session.handle_lost(why));
        self.on_closed();
    }

    /// Performs an action. The lock must not be held.
    fn dispatch(self: &Arc<Self>, action: Action<Self::Signal>) {
        match (action, self.handler()) {
            (Action::Done(done, result), _) => done(result),
            (Action::Pong(on_pong, rtt), _) => on_pong(rtt),
            (Action::Request(request, cancelled), Some(handler)) => {
                handler(self, Incoming::Call(request, cancelled));
            }
            (Action::Oneway(method, ext, body), Some(handler)) => {
                handler(self, Incoming::Oneway(method, ext, body));
            }
            (Action::Request(request, _), None) => {
                let status = unknown_method(request.method);
                self.with(|core, _| core.refuse_unread(request.id, &status));
            }
            (Action::Oneway(..), None) => {}
            (Action::Raise(signal), _) => signal.raise(),
        }
    }
}

/// Closes the connection when dropped. The client's clones and the bodies of its calls share it.
///
/// Open calls then fail, but queued one-way messages are still sent.
#[derive(Debug)]
pub(super) struct CloseOnDrop<L: LinkCore>(pub(super) Arc<L>);

impl<L: LinkCore> Drop for CloseOnDrop<L> {
    fn drop(&mut self) {
        let why = "this side has closed the connection";
        self.0.with(|core, _| core.session.finish(why));
        self.0.on_closed();
    }
}
