//! Tells whether a program with another shape can decode a value. It may lack a variant, or have a
//! narrower integer.

use super::shape::{Kind, Node, Shape};

/// The most levels and parts that one check follows. A shape comes from a peer, and may have cycles
/// that consume no bytes.
const LEVELS_MAX: usize = 512;
const STEPS_MAX: usize = 1 << 24;

/// Why a check ends before the value does.
enum End {
    Unreadable,
    /// Nothing is known about the remaining bytes.
    Unknown,
}

/// Returns false if it is certain that a type of this shape cannot decode the bytes.
pub(super) fn may_read(shape: &Shape, bytes: &[u8]) -> bool {
    let mut reader = Reader {
        shape,
        bytes,
        steps: 0,
    };
    !matches!(reader.read(0, 0), Err(End::Unreadable))
}

struct Reader<'a> {
    shape: &'a Shape,
    bytes: &'a [u8],
    steps: usize,
}

impl Reader<'_> {
    fn read(&mut self, number: usize, level: usize) -> Result<(), End> {
        let node = &self.shape.nodes[number];
        self.step()?;
        match node.kind {
            _ if level > LEVELS_MAX => Err(End::Unknown),
            Kind::Unknown => Err(End::Unknown),
            Kind::Bool | Kind::U8 | Kind::I8 => self.skip(1),
            Kind::F32 => self.skip(4),
            Kind::F64 => self.skip(8),
            Kind::Text => self.varint().and_then(|len| self.skip(len)),
            Kind::Unsigned | Kind::Signed => {
                let bits = node.name.get(1..).and_then(|it| it.parse().ok());
                match self.varint()?.checked_shr(bits.unwrap_or(u128::BITS)) {
                    Some(1..) => Err(End::Unreadable),
                    _ => Ok(()),
                }
            }
            Kind::Record => self.parts(node, level),
            // An option is a list of at most one element.
            Kind::Option | Kind::List | Kind::Map => {
                (0..self.varint()?).try_for_each(|_| self.parts(node, level))
            }
            Kind::Enum => {
                let at = usize::try_from(self.varint()?).ok();
                let variant = at.and_then(|at| node.parts.get(at));
                self.read(variant.ok_or(End::Unreadable)?.node, level + 1)
            }
        }
    }

    fn parts(&mut self, node: &Node, level: usize) -> Result<(), End> {
        self.step()?;
        if node.parts.is_empty() && node.kind != Kind::Record {
            return Err(End::Unknown);
        }
        node.parts
            .iter()
            .try_for_each(|it| self.read(it.node, level + 1))
    }

    fn step(&mut self) -> Result<(), End> {
        self.steps += 1;
        (self.steps <= STEPS_MAX).then_some(()).ok_or(End::Unknown)
    }

    fn varint(&mut self) -> Result<u128, End> {
        let (value, rest) = postcard::take_from_bytes(self.bytes).map_err(|_| End::Unknown)?;
        self.bytes = rest;
        Ok(value)
    }

    fn skip(&mut self, len: u128) -> Result<(), End> {
        let rest = usize::try_from(len)
            .ok()
            .and_then(|len| self.bytes.get(len..));
        self.bytes = rest.ok_or(End::Unknown)?;
        Ok(())
    }
}
