//! [`Shape`]: what decides how postcard reads a type. Its encoding is stored and sent.

use serde::{Deserialize, Serialize};

/// The name of a list whose type drops duplicates, and of any other. Records of 0.2.0 call both `Vec`.
pub(super) const SET: &str = "Set";
pub(super) const SEQUENCE: &str = "Sequence";

/// A type and all that it contains, as a graph whose root is the first node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Shape {
    /// The name of the type in Rust, for messages.
    pub(super) name: String,
    pub(super) nodes: Vec<Node>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) kind: Kind,
    /// The name that serde reports. It is empty for a tuple and for the content of a variant.
    pub(super) name: String,
    pub(super) parts: Vec<Part>,
}

/// A field, a variant, or the element, key or value of a collection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Part {
    /// Its name and its aliases, if it has any.
    pub(super) names: Vec<String>,
    pub(super) node: usize,
}

/// Types of one kind have the same encoding, if their parts have.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Kind {
    /// postcard cannot read the type, or it could not be traced.
    #[default]
    Unknown,
    Bool,
    U8,
    I8,
    /// A wider unsigned integer. All widths share one encoding, and an overflow is an error.
    Unsigned,
    /// The same for signed integers.
    Signed,
    F32,
    F64,
    Text,
    Option,
    List,
    Map,
    /// A struct, tuple or unit.
    Record,
    Enum,
}

impl Shape {
    /// Returns whether there is a root, and each part refers to a node.
    pub(super) fn is_valid(&self) -> bool {
        let mut parts = self.nodes.iter().flat_map(|it| &it.parts);
        !self.nodes.is_empty() && parts.all(|it| it.node < self.nodes.len())
    }

    /// Returns the names that show whether a part has moved. A field of a tuple has that of its type.
    pub(super) fn labels<'a>(&'a self, part: &'a Part) -> &'a [String] {
        let node = &self.nodes[part.node];
        let is_named = matches!(node.kind, Kind::Record | Kind::Enum) && !node.name.is_empty();
        match part.names.is_empty() && is_named {
            true => std::slice::from_ref(&node.name),
            false => &part.names,
        }
    }
}
