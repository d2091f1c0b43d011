//! Compares two shapes, and finds where the same bytes would decode as different values.
//!
//! A difference that can only make decoding fail is accepted: a variant at the end of one enum, or
//! the width of an integer. So is a new name. A name that has changed its position, or may have, is not.

use std::collections::{BTreeMap, BTreeSet};

use super::shape::{Kind, Node, Part, SET, Shape};

/// The most names and parts that one comparison handles. Two graphs have a quadratic number of pairs.
const STEPS_MAX: usize = 1 << 19;
/// The most parts that a message names on the way to a difference.
const PATH_MAX: usize = 8;
/// The most characters of a name in a message.
const NAME_CHARS_MAX: usize = 100;

/// A node of each shape that reads the same bytes. `None` stands for a variant that one side lacks.
type Pair = (Option<usize>, Option<usize>);

/// Returns a shape with the names of `ours`, and with the variants of both.
pub(super) fn merge(ours: &Shape, theirs: &Shape) -> Result<Shape, String> {
    let root = (Some(0), Some(0));
    let mut merger = Merger {
        ours,
        theirs,
        numbers: BTreeMap::from([(root, 0)]),
        pairs: vec![(root, (0, 0))],
        nodes: Vec::new(),
        steps: 0,
    };
    while let Some((pair, _)) = merger.pairs.get(merger.nodes.len()) {
        let node = merger.node(*pair);
        let node = node.map_err(|why| format!("in `{}`, {why}", merger.path()))?;
        merger.nodes.push(node);
    }
    let (name, nodes) = (ours.name.clone(), merger.nodes);
    Ok(Shape { name, nodes })
}

struct Merger<'a> {
    ours: &'a Shape,
    theirs: &'a Shape,
    numbers: BTreeMap<Pair, usize>,
    /// The pair of each merged node, and the node and part that first led to it.
    pairs: Vec<(Pair, (usize, usize))>,
    nodes: Vec<Node>,
    steps: usize,
}

impl Merger<'_> {
    fn node(&mut self, (our_number, their_number): Pair) -> Result<Node, String> {
        let (our_shape, their_shape) = (self.ours, self.theirs);
        let is_known = |it: &&Node| it.kind != Kind::Unknown;
        let ours = our_number.map(|it| &our_shape.nodes[it]).filter(is_known);
        let theirs = their_number.map(|it| &their_shape.nodes[it]);
        let theirs = theirs.filter(is_known);
        self.steps += [ours, theirs]
            .into_iter()
            .flatten()
            .map(cost)
            .sum::<usize>();
        if self.steps > STEPS_MAX {
            return Err("the types are too large to compare".into());
        }
        let part = |node: &Node, at: usize| node.parts.get(at).map(|it| it.node);
        Ok(match (ours, theirs) {
            (None, None) => Node::default(),
            (Some(a), None) => self.copy(a, &[], |at| (part(a, at), None)),
            (None, Some(b)) => self.copy(b, &[], |at| (None, part(b, at))),
            (Some(a), Some(b)) if wraps(a, b) => self.copy(a, &[], |_| (part(a, 0), their_number)),
            (Some(a), Some(b)) if wraps(b, a) => self.copy(b, &[], |_| (our_number, part(b, 0))),
            (Some(a), Some(b)) => {
                self.compare(a, b)?;
                let more = b.parts.get(a.parts.len()..).unwrap_or_default();
                self.copy(a, more, |at| (part(a, at), part(b, at)))
            }
        })
    }

    /// Copies a node with `more` parts, and queues the pair of each part.
    fn copy(&mut self, node: &Node, more: &[Part], pair: impl Fn(usize) -> Pair) -> Node {
        let mut node = node.clone();
        node.parts.extend_from_slice(more);
        for (at, part) in node.parts.iter_mut().enumerate() {
            part.node = *self.numbers.entry(pair(at)).or_insert_with(|| {
                self.pairs.push((pair(at), (self.nodes.len(), at)));
                self.pairs.len() - 1
            });
        }
        node
    }

    fn compare(&self, ours: &Node, theirs: &Node) -> Result<(), String> {
        if has_aliases_as_fields(self.ours, ours, theirs)
            || has_aliases_as_fields(self.theirs, theirs, ours)
        {
            return Ok(());
        }
        if (ours.kind, theirs.kind) == (Kind::List, Kind::List)
            && ours.name == SET
            && ![SET, "Vec"].contains(&&*theirs.name)
        {
            return Err(
                "this program has a set, which drops duplicates, in place of a sequence".into(),
            );
        }
        let has_fixed_parts = ours.kind != Kind::Enum;
        if ours.kind != theirs.kind || (has_fixed_parts && ours.parts.len() != theirs.parts.len()) {
            let (ours, theirs) = (describe(ours), describe(theirs));
            return Err(format!("this program has {ours} in place of {theirs}"));
        }
        let (our_places, their_places) = (places(self.ours, ours), places(self.theirs, theirs));
        let is_at = |places: &Places<'_>, name: &str, at| {
            places.get(name).is_some_and(|it| it.contains(&at))
        };
        for (at, part) in theirs.parts.iter().enumerate() {
            let names = self.theirs.labels(part);
            if names.iter().any(|name| is_at(&our_places, name, at)) {
                continue;
            }
            for name in names {
                let mut places = our_places.get(name.as_str()).into_iter().flatten();
                if let Some(now) = places.find(|now| !is_at(&their_places, name, **now)) {
                    let (name, now, at) = (short(name), now + 1, at + 1);
                    return Err(format!(
                        "this program has `{name}` at position {now} instead of {at}"
                    ));
                }
            }
        }
        check_last_shared(ours, theirs)
    }

    /// Returns the type and the fields that lead to the node that is being merged.
    fn path(&self) -> String {
        let (mut names, mut number) = (Vec::new(), self.nodes.len());
        while number > 0 {
            let (parent, at) = self.pairs[number].1;
            let node = &self.nodes[parent];
            match node.parts[at].names.first() {
                Some(name) => names.push(short(name)),
                None if node.parts.len() > 1 => names.push(at.to_string()),
                None => {}
            }
            number = parent;
        }
        names.drain(..names.len().saturating_sub(PATH_MAX));
        names.push(self.ours.name.clone());
        names.reverse();
        names.join(".")
    }
}

/// Fails if two enums differ in length, and in the name of the last variant that both have. A variant
/// may then have been inserted before one that was renamed.
fn check_last_shared(ours: &Node, theirs: &Node) -> Result<(), String> {
    let last = ours.parts.iter().zip(&theirs.parts).next_back();
    match last.map(|(ours, theirs)| (&ours.names[..], &theirs.names[..])) {
        Some((new @ [name, ..], old @ [other, ..]))
            if ours.parts.len() != theirs.parts.len() && !new.iter().any(|it| old.contains(it)) =>
        {
            let (name, other) = (short(name), short(other));
            Err(format!(
                "this program has `{name}` in place of `{other}`, and another number of variants; \
                 if one is a new name for the other, keep the old name with `#[serde(alias)]`"
            ))
        }
        _ => Ok(()),
    }
}

/// Returns whether the last fields of `node` may stand for aliases, so that neither their number nor
/// their names tell anything. The trace cannot rule that out behind a field that validates its content,
/// if the struct denies unknown fields.
fn has_aliases_as_fields(shape: &Shape, node: &Node, other: &Node) -> bool {
    let is_unknown =
        |it: &&Part| !it.names.is_empty() && shape.nodes[it.node].kind == Kind::Unknown;
    let unknown = node.parts.iter().rev().take_while(is_unknown).count();
    let fields = node.parts.len() - unknown..=node.parts.len();
    (node.kind, other.kind) == (Kind::Record, Kind::Record)
        && unknown > 0
        && fields.contains(&other.parts.len())
}

/// The positions of each name among the parts of a node.
type Places<'a> = BTreeMap<&'a str, BTreeSet<usize>>;

fn places<'a>(shape: &'a Shape, node: &'a Node) -> Places<'a> {
    let mut places = Places::new();
    for (at, part) in node.parts.iter().enumerate() {
        for name in shape.labels(part) {
            places.entry(name).or_default().insert(at);
        }
    }
    places
}

/// Returns the work of handling a node, which also bounds the memory of its copy.
fn cost(node: &Node) -> usize {
    let names = node.parts.iter().flat_map(|it| &it.names);
    let names = names.chain([&node.name]).map(|it| 1 + it.len() / 32);
    node.parts.len() + names.sum::<usize>()
}

/// Returns whether `outer` has a single field, which takes the place of `other`.
fn wraps(outer: &Node, other: &Node) -> bool {
    let is_newtype = |it: &Node| matches!(&it.parts[..], [part] if part.names.is_empty());
    let is_only_newtype = is_newtype(outer) && !is_newtype(other);
    let is_single = outer.kind == Kind::Record && outer.parts.len() == 1;
    is_single && (other.kind != Kind::Record || is_only_newtype)
}

fn describe(node: &Node) -> String {
    match (node.kind, node.parts.len()) {
        (Kind::Record, 1) => "1 field".into(),
        (Kind::Record, fields) => format!("{fields} fields"),
        _ => format!("`{}`", short(&node.name)),
    }
}

/// Makes a name fit for a message, because it may come from a peer.
fn short(name: &str) -> String {
    name.escape_debug().take(NAME_CHARS_MAX).collect()
}
