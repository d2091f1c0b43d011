//! Limits how deeply a decoded value is nested.
//!
//! serde decodes by recursion, so a few kilobytes of a recursive type can overflow the stack, which
//! aborts the process. Counting levels gives every build the same limit, as replicas need.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// The most levels of a value. Each struct, tuple, collection, `Some` and enum variant with data is
/// one. That is twice the limit of JSON, where some of these take no level.
pub(super) const DEPTH_MAX: usize = 256;

/// Returns the text of the error for a value that exceeds [`DEPTH_MAX`].
pub(super) fn too_deep() -> String {
    format!("the value is nested more than {DEPTH_MAX} levels deep")
}

/// Wraps a deserializer, and all that it passes to a `Deserialize` implementation or receives from one.
pub(super) struct Limited<'a, T> {
    inner: T,
    levels: Levels<'a>,
}

/// The levels that a value may still open.
#[derive(Clone, Copy)]
pub(super) struct Levels<'a> {
    left: usize,
    /// Tells this failure from others, because postcard discards the text of an error.
    is_exceeded: &'a Cell<bool>,
}

impl<'a> Levels<'a> {
    pub(super) fn new(is_exceeded: &'a Cell<bool>) -> Self {
        let left = DEPTH_MAX;
        Levels { left, is_exceeded }
    }

    #[inline]
    pub(super) fn limit<T>(self, inner: T) -> Limited<'a, T> {
        let levels = self;
        Limited { inner, levels }
    }

    /// Wraps `inner`, which is one level further down.
    #[inline]
    fn descend<T, E: Error>(self, inner: T) -> Result<Limited<'a, T>, E> {
        let Some(left) = self.left.checked_sub(1) else {
            self.is_exceeded.set(true);
            return Err(E::custom("the value is nested too deeply"));
        };
        Ok(Levels { left, ..self }.limit(inner))
    }
}

/// Forwards methods whose values contain no other value.
macro_rules! leaves {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($name,)* visitor)
        }
    )*};
}

/// Forwards methods whose visitor may decode further values.
macro_rules! containers {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($name,)* self.levels.limit(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Limited<'_, D> {
    type Error = D::Error;

    leaves! {
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_unit() deserialize_unit_struct(name: &'static str)
        // postcard refuses these three.
        deserialize_any() deserialize_identifier() deserialize_ignored_any()
    }

    containers! {
        deserialize_option()
        deserialize_seq()
        deserialize_map()
        deserialize_tuple(len: usize)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Limited<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.levels.descend(value)?)
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.levels.descend(value)?)
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.levels.descend(elements)?)
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(self.levels.descend(entries)?)
    }

    /// The variant's data opens the level, if there is any.
    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.levels.limit(variant))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Limited<'_, S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.levels.limit(value))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.inner.next_element_seed(self.levels.limit(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.inner.next_key_seed(self.levels.limit(seed))
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.levels.limit(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Limited<'a, A> {
    type Error = A::Error;
    type Variant = Limited<'a, A::Variant>;

    #[inline]
    fn variant_seed<S>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let (tag, data) = self.inner.variant_seed(seed)?;
        Ok((tag, self.levels.limit(data)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.levels.descend(seed)?)
    }

    containers! {
        tuple_variant(len: usize)
        struct_variant(fields: &'static [&'static str])
    }
}
