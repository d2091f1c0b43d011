//! Limits how deeply a decoded value is nested.
//!
//! serde decodes by recursion, so a few kilobytes of a recursive type can overflow the stack, which
//! aborts the process. Counting levels gives every build the same limit, as replicas need.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

/// The most levels of a value. Each struct, tuple, collection, `Some` and enum variant with data is
/// one. That is twice the limit of JSON, where some of these take no level.
pub(super) const DEPTH_MAX: usize = 256;

/// Returns the text of the error for a value that exceeds [`DEPTH_MAX`].
pub(super) fn too_deep() -> String {
    format!("the value is nested more than {DEPTH_MAX} levels deep")
}

thread_local! {
    // These are no fields of `Limited`, because a larger wrapper doubles the time of a `Vec<u8>`.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
    /// Tells this failure from others, because postcard discards the text of an error.
    static IS_EXCEEDED: Cell<bool> = const { Cell::new(false) };
}

/// Decodes a value. Returns `None` if it exceeds [`DEPTH_MAX`].
pub(super) fn decode<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    input: D,
) -> Option<Result<T, D::Error>> {
    // A panic in an earlier call may have left it set.
    IS_EXCEEDED.set(false);
    let value = T::deserialize(Limited(input));
    (!IS_EXCEEDED.take()).then_some(value)
}

/// Counts as one level until it is dropped.
struct Level;

impl Level {
    #[inline]
    fn open<E: Error>() -> Result<Level, E> {
        if DEPTH.get() == DEPTH_MAX {
            IS_EXCEEDED.set(true);
            return Err(E::custom("the value is nested too deeply"));
        }
        DEPTH.set(DEPTH.get() + 1);
        Ok(Level)
    }
}

impl Drop for Level {
    #[inline]
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

/// Wraps a deserializer, and all that it passes to a `Deserialize` implementation or receives from one.
struct Limited<T>(T);

/// Forwards methods whose values contain no other value.
macro_rules! leaves {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($name,)* visitor)
        }
    )*};
}

/// Forwards methods whose visitor may decode further values.
macro_rules! containers {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($name,)* Limited(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Limited<D> {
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
        self.0.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Limited<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        let _level = Level::open()?;
        self.0.visit_some(Limited(value))
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        let _level = Level::open()?;
        self.0.visit_newtype_struct(Limited(value))
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        let _level = Level::open()?;
        self.0.visit_seq(Limited(elements))
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        let _level = Level::open()?;
        self.0.visit_map(Limited(entries))
    }

    /// The variant's data opens the level, if there is any.
    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.0.visit_enum(Limited(variant))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Limited<S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Limited(value))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Limited<A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.0.next_element_seed(Limited(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Limited<A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.0.next_key_seed(Limited(seed))
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Limited(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Limited<A> {
    type Error = A::Error;
    type Variant = Limited<A::Variant>;

    #[inline]
    fn variant_seed<S>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let (tag, data) = self.0.variant_seed(seed)?;
        Ok((tag, Limited(data)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Limited<A> {
    type Error = A::Error;

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let _level = Level::open()?;
        self.0.newtype_variant_seed(Limited(seed))
    }

    containers! {
        tuple_variant(len: usize)
        struct_variant(fields: &'static [&'static str])
    }
}
