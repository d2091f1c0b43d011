//! The buffered events, and the last recorded state against which changes are detected.

use super::StateSnapshot;
use crate::limits::TRACE_RECORDS_MAX;
use crate::time::Time;
use crate::trace::{Event, Fate, Metrics, Record};
use crate::wire::PacketNumber;

#[derive(Debug, Default)]
pub(super) struct EventBuffer {
    records: Vec<Record>,
    metrics: Metrics,
    previous: Option<StateSnapshot>,
    /// The index of the latest `Received` event, until its outcome is set.
    last_received: Option<usize>,
    /// Whether the transport parameters have been recorded.
    pub(super) has_parameters: bool,
    /// Whether the buffer overflowed, after which nothing more is recorded.
    is_cut: bool,
}

impl EventBuffer {
    pub(super) fn push(&mut self, at: Time, event: Event) {
        if self.is_cut {
            return;
        }
        let event = if self.records.len() < TRACE_RECORDS_MAX {
            event
        } else {
            self.is_cut = true;
            Event::Cut
        };
        if matches!(event, Event::Received { .. }) {
            self.last_received = Some(self.records.len());
        }
        self.records.push(Record { at, event });
    }

    pub(super) fn on_acked(&mut self, at: Time, number: PacketNumber, was_lost: bool) {
        let last = self.records.last_mut().filter(|record| record.at == at);
        let ranges = match last.map(|record| &mut record.event) {
            Some(Event::Acked(ranges)) if !was_lost => ranges,
            Some(Event::Spurious(ranges)) if was_lost => ranges,
            _ => {
                let ranges = vec![number..=number];
                let event = if was_lost {
                    Event::Spurious(ranges)
                } else {
                    Event::Acked(ranges)
                };
                return self.push(at, event);
            }
        };
        match ranges.last_mut() {
            Some(range) if range.end().next() == number => *range = *range.start()..=number,
            Some(range) if number.next() == *range.start() => *range = number..=*range.end(),
            _ => ranges.push(number..=number),
        }
    }

    pub(super) fn set_receive_outcome(&mut self, outcome: Fate) {
        let last_received = self
            .last_received
            .take()
            .and_then(|at| self.records.get_mut(at));
        if let Some(Event::Received { fate, .. }) = last_received.map(|record| &mut record.event) {
            *fate = outcome;
        }
    }

    pub(super) fn unsend(&mut self, from: PacketNumber) {
        self.records.retain(|record| match &record.event {
            Event::Sent { packet, .. } => packet.number.is_none_or(|number| number < from),
            _ => true,
        });
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = Record> + '_ {
        self.last_received = None;
        self.records.drain(..)
    }

    pub(super) fn compare_metrics(&mut self, at: Time, current: &Metrics) {
        let changes = self.metrics.news(current);
        if changes != Metrics::default() {
            self.push(at, Event::Metrics(changes));
        }
    }

    pub(super) fn compare(&mut self, at: Time, mut current: StateSnapshot) {
        if let Some(previous) = self.previous.filter(|_| current.limit.is_empty()) {
            // Nothing limits the sender right now. Keep reporting the previous limiting factor, so
            // that a brief gap does not produce events.
            current.limit = previous.limit;
        }
        let previous = self.previous.replace(current);
        if previous == Some(current) {
            return;
        }
        let changed = |of: fn(&StateSnapshot) -> &'static str| {
            previous.is_none_or(|previous| of(&previous) != of(&current))
                && !of(&current).is_empty()
        };
        if changed(|previous| previous.state) {
            let (stage, name) = (current.stage, current.state);
            self.push(at, Event::State { stage, name });
        }
        if previous.is_some_and(|previous| previous.remote != current.remote) {
            self.push(at, Event::Path(current.remote));
        }
        if previous
            .map(|previous| previous.transport)
            .unwrap_or_default()
            != current.transport
        {
            self.push(at, Event::Transport(current.transport.name()));
        }
        if previous.is_none_or(|previous| previous.mtu != current.mtu) {
            let (old, new) = (previous.map(|previous| previous.mtu), current.mtu);
            self.push(at, Event::Mtu { old, new });
        }
        if changed(|previous| previous.ecn) {
            self.push(at, Event::Ecn(current.ecn));
        }
        if changed(|previous| previous.congestion) || changed(|previous| previous.algorithm) {
            let (algorithm, new) = (current.algorithm, current.congestion);
            let old = previous.map_or("", |previous| previous.congestion);
            let event = Event::Congestion {
                algorithm,
                old,
                new,
            };
            self.push(at, event);
        }
        if changed(|previous| previous.limit) {
            self.push(at, Event::Limited(current.limit));
        }
        if current.is_finished && previous.is_none_or(|previous| !previous.is_finished) {
            self.push(at, Event::Closed(None));
        }
    }
}
