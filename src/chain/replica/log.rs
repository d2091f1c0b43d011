//! The writes that a replica keeps in memory.

use std::collections::VecDeque;

use crate::machine::Write;

/// The writes after `base`, each with its decoded command until that is applied.
#[derive(Clone, Hash, Debug)]
pub(super) struct Log<C> {
    base: u64,
    slots: VecDeque<Slot<C>>,
    /// The bytes of all writes ever pushed.
    end: u64,
}

#[derive(Clone, Hash, Debug)]
struct Slot<C> {
    write: Write,
    command: Option<C>,
    /// The value of `end` before this write.
    start: u64,
}

impl<C> Log<C> {
    pub(super) fn after(base: u64) -> Self {
        Log {
            base,
            slots: VecDeque::new(),
            end: 0,
        }
    }

    pub(super) fn base(&self) -> u64 {
        self.base
    }

    pub(super) fn last(&self) -> u64 {
        self.base + self.slots.len() as u64
    }

    pub(super) fn push(&mut self, write: Write, command: Option<C>) {
        let start = self.end;
        self.end += write.bytes() as u64;
        self.slots.push_back(Slot {
            write,
            command,
            start,
        });
    }

    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let first = self.slots.get(self.position(index));
        first.map_or(0, |slot| self.end - slot.start)
    }

    pub(super) fn writes_after(&self, index: u64) -> impl Iterator<Item = &Write> {
        self.slots.range(self.position(index)..).map(|it| &it.write)
    }

    pub(super) fn commands_after(&self, index: u64) -> impl Iterator<Item = &C> {
        let slots = self.slots.range(self.position(index)..);
        slots.filter_map(|it| it.command.as_ref())
    }

    /// Returns the write after `index`, and takes its command.
    pub(super) fn take_after(&mut self, index: u64) -> Option<(&Write, Option<C>)> {
        let slot = self.slots.get_mut(self.position(index))?;
        Some((&slot.write, slot.command.take()))
    }

    /// Drops the writes up to `index`, except for the last `kept_bytes` of them.
    pub(super) fn trim(&mut self, index: u64, kept_bytes: u64) {
        let limit = self.bytes_after(index).saturating_add(kept_bytes);
        while self.base < index && self.bytes_after(self.base) > limit {
            self.slots.pop_front();
            self.base += 1;
        }
    }

    /// Drops the writes after `index`.
    pub(super) fn truncate(&mut self, index: u64) {
        self.end -= self.bytes_after(index);
        self.slots.truncate(self.position(index));
    }

    /// Returns the position of the write after `index`.
    fn position(&self, index: u64) -> usize {
        let position = usize::try_from(index.saturating_sub(self.base));
        position.unwrap_or(usize::MAX).min(self.slots.len())
    }
}
