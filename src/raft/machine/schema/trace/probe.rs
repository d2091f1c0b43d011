//! A deserializer that leads a type's `Deserialize` along a route, and reports what it asks for there.

use std::any::type_name;
use std::cell::OnceCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::value::{Error, StrDeserializer, U32Deserializer, U64Deserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use crate::machine::schema::sample::{Sampler, stop};
use crate::machine::schema::shape::{Kind, SEQUENCE, SET};

type Names = &'static [&'static str];

/// One step from a node to one of its parts.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// By position, as postcard goes.
    Part(usize),
    /// By the number of a struct's field, given as the key of a map.
    Key(usize),
    /// Only to the identifier of the field or variant with this name.
    Name(&'static str),
}

/// What is at the end of a route.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Found {
    Node(Seen),
    /// A value that is the same for all names of one field or variant.
    Identifier(u64),
    /// The struct does not know this field.
    Ignored,
    /// No value could be made up for an earlier field.
    Blocked,
    /// The type did not ask for this part.
    Nothing,
}

/// A node without its parts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seen {
    pub(super) kind: Kind,
    pub(super) name: &'static str,
    /// The names of the visitor and its value, which identify a recursive type. The content of a
    /// variant has none, because all variants of an enum share them.
    pub(super) visitor: Option<[&'static str; 2]>,
    pub(super) parts_max: usize,
    pub(super) names: Names,
}

impl Seen {
    pub(super) fn leaf(kind: Kind, name: &'static str) -> Self {
        Seen {
            kind,
            name,
            visitor: Some([""; 2]),
            parts_max: 0,
            names: &[],
        }
    }

    fn of<'de, V: Visitor<'de>>(kind: Kind, name: &'static str, parts_max: usize) -> Self {
        Seen {
            visitor: Some([type_name::<V>(), type_name::<V::Value>()]),
            parts_max,
            ..Seen::leaf(kind, name)
        }
    }

    fn content(parts_max: usize, names: Names) -> Self {
        Seen {
            visitor: None,
            parts_max,
            names,
            ..Seen::leaf(Kind::Record, "")
        }
    }
}

pub(super) fn probe<T: DeserializeOwned>(route: &[Step], sampler: &Sampler) -> Found {
    let found = &OnceCell::new();
    let probe = Probe {
        route,
        sampler,
        found,
    };
    // Every probe ends with an error, which a type need not expect.
    let _ = catch_unwind(AssertUnwindSafe(|| T::deserialize(probe)));
    found.get().copied().unwrap_or(Found::Nothing)
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    route: &'a [Step],
    sampler: &'a Sampler,
    /// The first report counts, because a type may catch an error and go on.
    found: &'a OnceCell<Found>,
}

impl<'a> Probe<'a> {
    fn report<T>(self, found: Found) -> Result<T, Error> {
        let _ = self.found.set(found);
        Err(stop())
    }

    /// Reports the node if the route ends here, and otherwise takes the next step. It always fails, so
    /// that the application's conversions never see a made-up value.
    fn visit<T>(
        self,
        seen: Seen,
        enter: impl FnOnce(Access<'a>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Some((&step, route)) = self.route.split_first() else {
            return self.report(Found::Node(seen));
        };
        let (inner, at) = (Probe { route, ..self }, 0);
        enter(Access { inner, step, at }).and(Err(stop()))
    }

    fn record<'de, V: Visitor<'de>>(self, seen: Seen, visitor: V) -> Result<V::Value, Error> {
        self.visit(seen, |access| match access.step {
            Step::Part(_) => visitor.visit_seq(access),
            Step::Key(_) | Step::Name(_) => visitor.visit_map(access),
        })
    }

    fn identify<'de, S: DeserializeSeed<'de>, T>(self, seed: S, name: &str) -> Result<T, Error> {
        let (identifier, mut hasher) = (StrDeserializer::<Error>::new(name), DefaultHasher::new());
        discriminant(&seed.deserialize(identifier)?).hash(&mut hasher);
        self.report(Found::Identifier(hasher.finish()))
    }
}

macro_rules! leaves {
    ($($method:ident $kind:ident $name:literal)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            self.report(Found::Node(Seen::leaf(Kind::$kind, $name)))
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    leaves! {
        deserialize_any Unknown "" deserialize_identifier Unknown "" deserialize_unit Record ""
        deserialize_bool Bool "bool" deserialize_f32 F32 "f32" deserialize_f64 F64 "f64"
        deserialize_u8 U8 "u8" deserialize_u16 Unsigned "u16" deserialize_u32 Unsigned "u32"
        deserialize_u64 Unsigned "u64" deserialize_u128 Unsigned "u128"
        deserialize_i8 I8 "i8" deserialize_i16 Signed "i16" deserialize_i32 Signed "i32"
        deserialize_i64 Signed "i64" deserialize_i128 Signed "i128"
        deserialize_char Text "char" deserialize_str Text "String" deserialize_string Text "String"
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.report(Found::Ignored)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        let byte = Found::Node(Seen::leaf(Kind::U8, "u8"));
        let seen = Seen::of::<V>(Kind::List, "Bytes", 1);
        self.visit(seen, |access| access.inner.report(byte))
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let seen = Seen::of::<V>(Kind::Option, "Option", 1);
        self.visit(seen, |access| visitor.visit_some(access.inner))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // serde reads a set like any other sequence, so only the name of its type tells.
        let path = type_name::<V::Value>()
            .split('<')
            .next()
            .unwrap_or_default();
        let name = if path.ends_with("Set") { SET } else { SEQUENCE };
        self.record(Seen::of::<V>(Kind::List, name, 1), visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let seen = Seen::of::<V>(Kind::Map, "Map", 2);
        self.visit(seen, |access| visitor.visit_map(access))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: V,
    ) -> Result<V::Value, Error> {
        self.report(Found::Node(Seen::leaf(Kind::Record, name)))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let seen = Seen::of::<V>(Kind::Record, name, 1);
        self.visit(seen, |access| visitor.visit_newtype_struct(access.inner))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple_struct("", len, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.record(Seen::of::<V>(Kind::Record, name, len), visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let seen = Seen::of::<V>(Kind::Record, name, names.len());
        self.record(Seen { names, ..seen }, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let seen = Seen::of::<V>(Kind::Enum, name, names.len());
        self.visit(Seen { names, ..seen }, |access| visitor.visit_enum(access))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.report(Found::Node(Seen::leaf(Kind::Record, "")))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.record(Seen::content(len, &[]), visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value, Error> {
        self.record(Seen::content(names.len(), names), visitor)
    }
}

/// Hands out the parts of a node until the one that `step` leads to.
struct Access<'a> {
    inner: Probe<'a>,
    step: Step,
    at: usize,
}

impl Access<'_> {
    fn next<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let at = self.at;
        self.at += 1;
        match self.step {
            Step::Part(wanted) if at < wanted => {
                let made = self.inner.sampler.make(at, seed);
                made.or_else(|_| self.inner.report(Found::Blocked))
            }
            Step::Part(wanted) if at == wanted => seed.deserialize(self.inner),
            Step::Key(key) if at == 0 => seed.deserialize(U64Deserializer::new(key as u64)),
            Step::Key(_) if at == 1 => seed.deserialize(self.inner),
            Step::Name(name) => self.inner.identify(seed, name),
            Step::Part(_) | Step::Key(_) => Err(stop()),
        }
    }
}

impl<'de> SeqAccess<'de> for Access<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Access<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, s: S) -> Result<Option<S::Value>, Error> {
        self.next(s).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.next(seed)
    }

    /// Reaches the value of a map without making up a key.
    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Error> {
        match self.step {
            Step::Part(1) => value.deserialize(self.inner).and(Err(stop())),
            _ => Ok(Some((self.next(key)?, self.next(value)?))),
        }
    }
}

impl<'de, 'a> EnumAccess<'de> for Access<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, s: S) -> Result<(S::Value, Probe<'a>), Error> {
        match self.step {
            Step::Name(name) => self.inner.identify(s, name),
            Step::Part(at) | Step::Key(at) => {
                let index = U32Deserializer::new(u32::try_from(at).map_err(|_| stop())?);
                Ok((s.deserialize(index)?, self.inner))
            }
        }
    }
}
