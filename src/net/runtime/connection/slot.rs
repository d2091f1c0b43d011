//! Where a cell's connection lies: ready for use, or packed while it is idle. Whoever looks at it unpacks it.

use std::cell::{OnceCell, RefCell};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use aqueduct_proto::connection::{Connection, Packed};
use aqueduct_proto::time::Time;

/// Silence after which a connection is packed for the first time. Many are opened at once and then wait; what they hold
/// together at the peak an allocator rarely gives back to the system.
const FIRST_PATIENCE: Duration = Duration::from_millis(20);
/// The same for one that has come back: a dialogue with pauses is not packed between its messages. Its buffers are given back
/// at this time anyway, so it costs no wake-up.
const PATIENCE: Duration = Duration::from_secs(1);

/// A connection in one of its two forms.
#[derive(Debug)]
pub(crate) struct Berth {
    awake: OnceCell<Box<Connection>>,
    packed: RefCell<Option<Packed>>,
    /// When the silence began in which it was packed last.
    silence: Option<Time>,
}

impl Berth {
    pub(super) fn new(connection: Connection) -> Self {
        Berth {
            awake: Box::new(connection).into(),
            packed: RefCell::new(None),
            silence: None,
        }
    }

    /// Packs the connection if it has been idle for long enough; otherwise says when that will be, if it is idle.
    pub(crate) fn doze(&mut self, now: Time) -> Option<Time> {
        let since = self.awake.get()?.idle_since()?;
        let has_come_back = self.silence.is_some_and(|before| before != since);
        let due = since
            + if has_come_back {
                PATIENCE
            } else {
                FIRST_PATIENCE
            };
        if now < due {
            return Some(due);
        }
        *self.packed.get_mut() = self.awake.take().map(|connection| connection.pack());
        self.silence = Some(since);
        None
    }

    #[cfg(test)]
    pub(crate) fn is_packed(&self) -> bool {
        self.awake.get().is_none()
    }

    #[cold]
    fn unpack(&self) -> Box<Connection> {
        let packed = self.packed.take().expect("what is not awake is packed");
        Box::new(packed.unpack())
    }
}

impl Deref for Berth {
    type Target = Connection;

    #[inline]
    fn deref(&self) -> &Connection {
        self.awake.get_or_init(|| self.unpack())
    }
}

impl DerefMut for Berth {
    #[inline]
    fn deref_mut(&mut self) -> &mut Connection {
        self.awake.get_or_init(|| self.unpack());
        self.awake.get_mut().expect("it was unpacked just now")
    }
}
