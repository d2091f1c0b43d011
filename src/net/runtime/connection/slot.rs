//! Stores a connection, and packs it into a compact form while it is idle. Any access unpacks it.

use std::sync::Mutex;
use std::time::Duration;

use aqueduct_proto::connection::{Connection, Packed};
use aqueduct_proto::time::Time;

/// The idle time after which a connection is first packed into its compact form. It is short
/// because applications often open many connections at once, and allocators rarely return peak
/// memory to the system.
const FIRST_COMPACT_AFTER: Duration = Duration::from_millis(20);
/// The idle time after which a connection is packed again, once it has had new traffic. It is
/// longer, so that a request-response connection is not packed between messages. The connection
/// frees its buffers at this time anyway, so packing needs no extra wakeup.
const COMPACT_AFTER: Duration = Duration::from_secs(1);
/// The most allocations that are kept for reuse. That is enough to unpack the connections whose
/// idle probes are due in one wakeup, when 10,000 are idle.
const FREE_MAX: usize = 128;

/// The allocations that packing has freed, kept for unpacking. They are too large for the
/// allocator's per-thread cache, and each idle probe needs one. Only `try_lock` is used on this
/// mutex.
#[expect(clippy::vec_box, reason = "the boxes are what is reused")]
static FREE_LIST: Mutex<Vec<Box<Connection>>> = Mutex::new(Vec::new());

/// A connection that is either unpacked or packed.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    unpacked: Option<Box<Connection>>,
    packed: Option<Packed>,
    /// The start of the idle period in which the connection was last packed.
    packed_idle_since: Option<Time>,
}

impl ConnectionSlot {
    pub(super) fn new(connection: Connection) -> Self {
        ConnectionSlot {
            unpacked: Box::new(connection).into(),
            packed: None,
            packed_idle_since: None,
        }
    }

    /// Packs the connection into its compact form if it has been idle for long enough. If it has
    /// been idle for less time, returns when it should be packed.
    #[inline(always)]
    pub(crate) fn compact(&mut self, now: Time) -> Option<Time> {
        let since = self.unpacked.as_ref()?.idle_since()?;
        let was_reactivated = self.packed_idle_since.is_some_and(|before| before != since);
        let due = since
            + if was_reactivated {
                COMPACT_AFTER
            } else {
                FIRST_COMPACT_AFTER
            };
        if now < due {
            return Some(due);
        }
        self.pack(since);
        None
    }

    #[cold]
    fn pack(&mut self, idle_since: Time) {
        self.packed = self.unpacked.take().map(pack);
        self.packed_idle_since = Some(idle_since);
    }

    #[cfg(test)]
    pub(crate) fn is_packed(&self) -> bool {
        self.unpacked.is_none()
    }

    /// Returns the connection, deserializing it first if it is packed.
    #[inline]
    pub(super) fn unpacked(&mut self) -> &mut Connection {
        self.unpacked
            .get_or_insert_with(|| unpack(&mut self.packed))
    }
}

fn pack(mut connection: Box<Connection>) -> Packed {
    let packed = connection.pack_in_place();
    if let Ok(mut free) = FREE_LIST.try_lock()
        && free.len() < FREE_MAX
    {
        free.push(connection);
    }
    packed
}

#[cold]
fn unpack(packed: &mut Option<Packed>) -> Box<Connection> {
    let packed = packed.take().expect("a slot holds one of the two forms");
    let reused = FREE_LIST.try_lock().ok().and_then(|mut free| free.pop());
    match reused {
        Some(mut reused) => {
            *reused = packed.unpack();
            reused
        }
        None => Box::new(packed.unpack()),
    }
}
