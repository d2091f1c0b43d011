//! Blocks a thread on its stream's socket, with the stream's direct reader.

use std::cell::Cell;
use std::io;

use aqueduct_proto::config::BusyPoll;
use aqueduct_proto::time::Time;
use aqueduct_proto::wire::Transport;

use crate::runtime::connection::ConnectionState;
use crate::runtime::connection::direct::{Borrowed, DirectReader};
use crate::runtime::context::direct::Borrower;
use crate::runtime::context::mailbox::Command;
use crate::runtime::event_loop::{DirectWait, EventLoop};
use crate::runtime::reader::Wait;
use crate::runtime::shard::connection_ref::ConnectionRef;
use crate::runtime::shard::loop_state::Work;
use crate::runtime::sys::direct::Permit;
use crate::runtime::sys::{MutexGuard, clock};

thread_local! {
    /// The empty lists of this thread's last wait, so that the next one need not allocate.
    static WORK: Cell<Option<Box<Work>>> = const { Cell::new(None) };
}

/// A blocked thread that holds its stream's socket, until it calls [`Borrowing::finish`].
#[derive(Debug)]
pub(super) struct Borrowing<'c> {
    conn: &'c ConnectionRef,
    borrowed: Box<Borrowed>,
    wait: Wait,
    _borrower: Borrower<'c>,
}

impl<'c> Borrowing<'c> {
    /// Returns `None` if the stream has no direct reader, or if another thread holds its socket.
    pub(super) fn begin(
        conn: &'c ConnectionRef,
        state: &mut ConnectionState,
        busy_poll: BusyPoll,
    ) -> Option<Self> {
        let borrowed = conn.borrow_socket(state)?;
        let direct_readers = &conn.shard.context.direct_readers;
        let borrower = direct_readers.enter();
        let mode = match busy_poll {
            // The other waiting threads need the CPU.
            BusyPoll::Adaptive if !borrower.is_alone => BusyPoll::Off,
            mode => mode,
        };
        Some(Borrowing {
            conn,
            wait: borrowed
                .waits
                .begin(mode, clock::now(), direct_readers.count()),
            borrowed,
            _borrower: borrower,
        })
    }

    /// Releases the connection's lock, and waits once for datagrams, a wakeup or `until`. Returns
    /// false if that has passed.
    pub(super) fn wait(
        &mut self,
        state: MutexGuard<'c, ConnectionState>,
        until: Option<Time>,
    ) -> (MutexGuard<'c, ConnectionState>, bool) {
        if until.is_some_and(|until| until <= clock::now()) {
            return (state, false);
        }
        drop(state);
        let shard = &self.conn.shard;
        let Borrowed {
            udp,
            reader,
            waits,
            has_unread,
            ..
        } = &mut *self.borrowed;
        let mut wait = DirectWait {
            udp,
            has_unread,
            until,
            wait: &mut self.wait,
            waits,
        };
        let mut work = WORK.try_with(Cell::take).ok().flatten().unwrap_or_default();
        let received =
            EventLoop::with(shard, reader, &mut work).guard(|it| it.serve_direct(&mut wait));
        _ = WORK.try_with(|it| it.set(received.and(Some(work))));
        let mut state = self.conn.lock();
        match received {
            Some(datagrams) => self.conn.on_direct_wait(&mut state, datagrams),
            None => {
                self.conn.end_direct_reader(&mut state);
                shard.context.mailbox.send(Command::Stop);
            }
        }
        (state, true)
    }

    /// Records how the wait went, and gives up the socket.
    pub(super) fn finish(mut self, state: &mut ConnectionState, is_streaming: bool) {
        let now = clock::now();
        let is_hot = self.borrowed.waits.end(self.wait, now, is_streaming);
        self.conn.return_socket(state, self.borrowed, is_hot, now);
    }
}

impl ConnectionRef {
    /// Gives the stream a direct reader. If that fails, its threads go on waiting for the event
    /// loop.
    #[cold]
    pub(super) fn try_direct_reader(&self) {
        match self.new_direct_reader() {
            Ok(reader) => self.begin_direct_reader(reader),
            Err(error) => {
                aqueduct_proto::log!(TRACE, %error, "a stream cannot have a direct reader")
            }
        }
    }

    fn new_direct_reader(&self) -> io::Result<DirectReader> {
        let (transport, remote) = self.inspect(|state| {
            let connection = state.connection();
            (connection.transport(), connection.current_remote())
        });
        if transport != Transport::Udp {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let permit = Permit::acquire()?;
        let udp = match self.udp() {
            own if own.single => own.clone(),
            _ => self.shard.open_dedicated(self, remote)?,
        };
        DirectReader::new(permit, udp.clone())
            .inspect_err(|_| self.shard.context.close_if_dedicated(&udp))
    }
}
