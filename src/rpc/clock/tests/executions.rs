//! Generates executions of a few processes that exchange messages, and computes their
//! happened-before relation by graph search.

use aqueduct_testkit::random::Random;

/// A local, send or receive event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) process: usize,
    /// The destination process of a send event.
    pub(super) to: Option<usize>,
    pub(super) sends: bool,
    /// For a receive event, the index of the matching send event.
    pub(super) receives: Option<usize>,
}

/// A sequence of events in a causally valid order.
#[derive(Clone, Debug)]
pub(super) struct Execution {
    pub(super) processes: usize,
    pub(super) events: Vec<Event>,
    /// The indexes of send events whose messages are still in flight.
    in_flight: Vec<usize>,
}

impl Execution {
    fn new(processes: usize) -> Self {
        Execution {
            processes,
            events: Vec::new(),
            in_flight: Vec::new(),
        }
    }

    /// Returns all events that may happen next.
    fn choices(&self) -> Vec<Event> {
        let mut choices = Vec::new();
        for process in 0..self.processes {
            choices.push(Event {
                process,
                to: None,
                sends: false,
                receives: None,
            });
            let others = (0..self.processes).filter(|to| *to != process);
            choices.extend(others.map(|to| Event {
                process,
                to: Some(to),
                sends: true,
                receives: None,
            }));
        }
        for sent in &self.in_flight {
            let to = self.events[*sent].to.expect("a send");
            choices.push(Event {
                process: to,
                to: None,
                sends: false,
                receives: Some(*sent),
            });
        }
        choices
    }

    fn push(&mut self, event: Event) {
        if let Some(sent) = event.receives {
            self.in_flight.retain(|other| *other != sent);
        }
        if event.sends {
            self.in_flight.push(self.events.len());
        }
        self.events.push(event);
    }

    /// Returns for each event whether a path leads from it to event `b`, along processes and
    /// messages.
    pub(super) fn causal_past(&self, b: usize) -> Vec<bool> {
        let mut todo = vec![b];
        let mut seen = vec![false; self.events.len()];
        while let Some(at) = todo.pop() {
            let event = self.events[at];
            let earlier = (0..at)
                .rev()
                .find(|e| self.events[*e].process == event.process);
            for from in earlier.into_iter().chain(event.receives) {
                if !std::mem::replace(&mut seen[from], true) {
                    todo.push(from);
                }
            }
        }
        seen
    }

    /// Counts the messages that overtook an earlier one between the same two processes.
    pub(super) fn overtaken(&self) -> usize {
        let received: Vec<(usize, usize, usize)> = self
            .events
            .iter()
            .filter_map(|event| {
                event
                    .receives
                    .map(|sent| (self.events[sent].process, event.process, sent))
            })
            .collect();
        let late = |at: usize| {
            let (from, to, sent) = received[at];
            received[at + 1..]
                .iter()
                .any(|(f, t, s)| (*f, *t) == (from, to) && *s < sent)
        };
        (0..received.len()).filter(|at| late(*at)).count()
    }
}

/// Calls `check` for every possible execution with the given numbers of processes and events.
pub(super) fn every_execution(processes: usize, events: usize, check: &mut impl FnMut(&Execution)) {
    fn extend(execution: &Execution, left: usize, check: &mut impl FnMut(&Execution)) {
        if left == 0 {
            return check(execution);
        }
        for choice in execution.choices() {
            let mut longer = execution.clone();
            longer.push(choice);
            extend(&longer, left - 1, check);
        }
    }
    extend(&Execution::new(processes), events, check);
}

/// Generates a random execution from a seed.
pub(super) fn random_execution(seed: u64, processes: usize, events: usize) -> Execution {
    let mut random = Random::new(seed);
    let mut execution = Execution::new(processes);
    for _ in 0..events {
        let choices = execution.choices();
        let at = random.below(choices.len());
        execution.push(choices[at]);
    }
    execution
}
