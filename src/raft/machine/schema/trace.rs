//! Finds the shape of a type from its `Deserialize` implementation.
//!
//! Each node takes one probe, which leads the implementation to it and fails there. Hardly any value
//! is therefore built, so a type that validates its content does not hide the fields after it. Tracers
//! that build whole values, such as `serde-reflection`, need the application's help for those types
//! and for each nested enum.

mod probe;

use std::any::type_name;
use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

use self::probe::{Found, Seen, Step, probe};
use super::sample::Sampler;
use super::shape::{Kind, Node, Part, Shape};

/// The most probes for one type. What they do not reach is unknown.
const PROBES_MAX: usize = 100_000;
/// The most fields of a tuple that are traced, because each needs values for all before it. Only
/// arrays are longer.
const TUPLE_FIELDS_MAX: usize = 64;

/// Returns the shape of `T`. What follows a tuple's field that rejects all made-up values is unknown.
pub(super) fn trace<T: DeserializeOwned>() -> Shape {
    let mut tracer = Tracer {
        probe: probe::<T>,
        sampler: Sampler::default(),
        probes: 0,
        numbers: BTreeMap::new(),
        queue: Vec::new(),
    };
    let root = tracer.find(&[], None);
    tracer.number(root, Vec::new());
    let mut nodes = Vec::new();
    while let Some((seen, route)) = tracer.queue.get(nodes.len()).cloned() {
        nodes.push(tracer.node(seen, &route));
    }
    let name = type_name::<T>().to_owned();
    Shape { name, nodes }
}

struct Tracer {
    probe: fn(&[Step], &Sampler) -> Found,
    sampler: Sampler,
    probes: usize,
    /// The node of each type that has been seen.
    numbers: BTreeMap<Seen, usize>,
    /// Each node, and the way to it.
    queue: Vec<(Seen, Vec<Step>)>,
}

impl Tracer {
    fn find(&mut self, route: &[Step], last: Option<Step>) -> Found {
        let route = Vec::from_iter(route.iter().copied().chain(last));
        while self.probes < PROBES_MAX {
            self.probes += 1;
            let found = (self.probe)(&route, &self.sampler);
            if !self.sampler.wants_retry.take() {
                return found;
            }
        }
        Found::Blocked
    }

    /// Returns the number of a node, and queues it if it is new.
    fn number(&mut self, found: Found, route: Vec<Step>) -> usize {
        let seen = match found {
            Found::Node(seen) => seen,
            _ => Seen::leaf(Kind::Unknown, ""),
        };
        if let Some(number) = seen.visitor.and(self.numbers.get(&seen)) {
            return *number;
        }
        self.numbers.insert(seen, self.queue.len());
        self.queue.push((seen, route));
        self.queue.len() - 1
    }

    fn node(&mut self, seen: Seen, route: &[Step]) -> Node {
        let is_tuple = seen.kind == Kind::Record && seen.names.is_empty();
        let mut parts = Vec::<Part>::new();
        for at in 0..seen.parts_max {
            let node = match is_tuple && at >= TUPLE_FIELDS_MAX {
                true => parts[at - 1].node,
                false => match self.part(seen, route, at) {
                    (Found::Nothing, _) => break,
                    (found, step) => self.number(found, [route, &[step]].concat()),
                },
            };
            let names = Vec::new();
            parts.push(Part { names, node });
        }
        let names = self.names(seen, route, parts.len());
        for (part, names) in parts.iter_mut().zip(names) {
            part.names = names;
        }
        let (kind, name) = (seen.kind, seen.name.to_owned());
        Node { kind, name, parts }
    }

    /// Prefers the key of a struct's field, because that needs no values for the fields before it.
    fn part(&mut self, seen: Seen, route: &[Step], at: usize) -> (Found, Step) {
        let is_struct = seen.kind == Kind::Record && !seen.names.is_empty();
        match is_struct.then(|| self.find(route, Some(Step::Key(at)))) {
            Some(found @ Found::Node(_)) => (found, Step::Key(at)),
            Some(Found::Ignored) if at > 0 => (Found::Nothing, Step::Key(at)),
            _ => (self.find(route, Some(Step::Part(at))), Step::Part(at)),
        }
    }

    /// Returns the names of each part. serde lists aliases among them, next to their part's name.
    fn names(&mut self, seen: Seen, route: &[Step], parts: usize) -> Vec<Vec<String>> {
        let (mut groups, mut before) = (Vec::<Vec<String>>::new(), None);
        for name in seen.names {
            let has_aliases = seen.names.len() > parts;
            let found = has_aliases.then(|| self.find(route, Some(Step::Name(name))));
            match groups.last_mut().filter(|_| has_aliases && found == before) {
                Some(group) => group.push((*name).to_owned()),
                None => groups.push(vec![(*name).to_owned()]),
            }
            before = found;
        }
        if groups.len() != parts {
            groups.clear();
        }
        groups
    }
}
