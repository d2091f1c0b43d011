//! [`Fingerprint`], which tells whether a value has survived encoding and decoding.
//!
//! Comparing encodings cannot tell that. An equal `HashMap` encodes in another order, and a value
//! with an omitted field can decode as a different value that has the same encoding.

use std::cell::Cell;
use std::fmt::Display;

use serde::ser::{self, Serialize};

use super::CodecError;
use super::depth::too_deep;

/// A hash of what a value serializes. It detects mistakes, not attacks, and is never stored.
///
/// It ignores the order within maps and sequences, because serde does not tell a set from a list. Of
/// a string it has only whether it is empty, because a type may normalize its own text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Computes a value's fingerprint.
    ///
    /// # Errors
    /// If the value cannot be serialized, or omits a field.
    pub fn of<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        Self::within(value, usize::MAX, usize::MAX)
    }

    /// Like [`Fingerprint::of`], but fails if the value has more than this many levels, or as soon
    /// as its encoding is certain to exceed `bytes_max`.
    pub(super) fn within<T: Serialize>(
        value: &T,
        levels: usize,
        bytes_max: usize,
    ) -> Result<Self, CodecError> {
        Self::compute(value, Format::Postcard, levels, bytes_max)
    }

    fn compute<T: Serialize>(
        value: &T,
        format: Format,
        levels: usize,
        bytes_max: usize,
    ) -> Result<Self, CodecError> {
        let encoding = &Encoding {
            format,
            max: bytes_max,
            left: Cell::new(bytes_max),
        };
        let hash = value.serialize(Hasher { levels, encoding });
        hash.map(Fingerprint).map_err(CodecError::encode)
    }

    /// Checks the result of decoding the value that has this fingerprint, and returns it.
    ///
    /// # Errors
    /// If decoding has failed, or has given another value.
    pub fn verify<T: Serialize>(self, decoded: Result<T, impl Display>) -> Result<T, CodecError> {
        let why = match decoded {
            Ok(value) if Fingerprint::of(&value) == Ok(self) => return Ok(value),
            Ok(_) => "it decodes as another value".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(CodecError::Encode(format!(
            "postcard cannot read this `{}` back: {why}. Its `Serialize` and `Deserialize` must \
             agree, without relying on field names or type tags as `serde_json::Value` does. A \
             variant with `#[serde(skip)]` must come last",
            std::any::type_name::<T>()
        )))
    }

    /// Like [`Fingerprint::verify`], for the result of decoding the JSON of `value`.
    pub(super) fn verify_json<T: Serialize>(
        value: &T,
        decoded: Result<T, CodecError>,
    ) -> Result<(), CodecError> {
        let of = |value| Self::compute(value, Format::Json, usize::MAX, usize::MAX);
        let why = match &decoded {
            Ok(decoded) if of(decoded)? == of(value)? => return Ok(()),
            Ok(_) => "it decodes as another value".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(CodecError::Encode(format!(
            "JSON cannot read this `{}` back: {why}. JSON writes `null` for `Some(None)` and for a \
             number that is not finite, and a `Deserialize` may change a value. If that is intended, or \
             the receiver has another type, use `encode_unchecked`",
            std::any::type_name::<T>()
        )))
    }
}

/// A value may serialize differently in each format, and only JSON can omit a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Postcard,
    Json,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Error(String);

impl ser::Error for Error {
    fn custom<T: Display>(why: T) -> Self {
        Error(why.to_string())
    }
}

/// Combines two hashes so that their order matters.
fn mix(first: u64, second: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (first.wrapping_add(1).wrapping_mul(ODD) ^ second).wrapping_mul(ODD);
    (mixed ^ mixed >> 32).wrapping_mul(ODD).rotate_left(29)
}

#[derive(Clone, Copy)]
struct Hasher<'a> {
    /// The levels that the value may still open.
    levels: usize,
    encoding: &'a Encoding,
}

/// The format of an encoding, the limit on its bytes, and at most how many of them are left.
struct Encoding {
    format: Format,
    max: usize,
    left: Cell<usize>,
}

/// Returns the text of the error for a value whose encoding exceeds `bytes_max`.
pub(super) fn too_large(bytes_max: usize) -> String {
    format!("the value is too large; the limit is {bytes_max} bytes")
}

impl<'a> Hasher<'a> {
    /// Counts the length of a string or a collection. Each element takes a byte besides the lengths
    /// within it, unless its type is empty.
    fn count(self, len: usize) -> Result<u64, Error> {
        let left = self.encoding.left.get().checked_sub(len);
        self.encoding
            .left
            .set(left.ok_or_else(|| Error(too_large(self.encoding.max)))?);
        Ok(len as u64)
    }

    /// Returns the hasher for the contents of a value.
    fn descend(self) -> Result<Self, Error> {
        let levels = self.levels.checked_sub(1);
        let levels = levels.ok_or_else(|| Error(too_deep()))?;
        Ok(Hasher { levels, ..self })
    }

    fn ordered(self, variant: u32) -> Result<Ordered<'a>, Error> {
        let (hasher, hash) = (self.descend()?, variant.into());
        Ok(Ordered { hasher, hash })
    }

    fn unordered(self) -> Result<Unordered<'a>, Error> {
        let (hasher, sum, key) = (self.descend()?, 0, 0);
        Ok(Unordered { hasher, sum, key })
    }
}

/// The hash of a tuple or struct so far.
struct Ordered<'a> {
    hasher: Hasher<'a>,
    hash: u64,
}

/// The hash of a sequence or map so far.
struct Unordered<'a> {
    hasher: Hasher<'a>,
    sum: u64,
    key: u64,
}

/// Defines methods of the serializer for values that contain no other value.
macro_rules! methods {
    ($($name:ident($($argument:tt: $type:ty),*) = $value:expr;)*) => {$(
        fn $name(self, $($argument: $type),*) -> Result<u64, Error> {
            Ok($value)
        }
    )*};
}

impl<'a> ser::Serializer for Hasher<'a> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Unordered<'a>;
    type SerializeMap = Unordered<'a>;
    type SerializeTuple = Ordered<'a>;
    type SerializeTupleStruct = Ordered<'a>;
    type SerializeTupleVariant = Ordered<'a>;
    type SerializeStruct = Ordered<'a>;
    type SerializeStructVariant = Ordered<'a>;

    methods! {
        serialize_bool(value: bool) = value.into();
        serialize_char(value: char) = value.into();
        serialize_u8(value: u8) = value.into();
        serialize_u16(value: u16) = value.into();
        serialize_u32(value: u32) = value.into();
        serialize_u64(value: u64) = value;
        serialize_i8(value: i8) = value as u64;
        serialize_i16(value: i16) = value as u64;
        serialize_i32(value: i32) = value as u64;
        serialize_i64(value: i64) = value as u64;
        serialize_u128(value: u128) = mix((value >> 64) as u64, value as u64);
        serialize_i128(value: i128) = mix((value >> 64) as u64, value as u64);
        serialize_f32(value: f32) = value.to_bits().into();
        serialize_f64(value: f64) = value.to_bits();
        serialize_none() = 0;
        serialize_unit() = 0;
        serialize_unit_struct(_: &str) = 0;
        serialize_unit_variant(_: &str, at: u32, _: &str) = at.into();
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        Ok(self.count(value.len())?.min(1))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        self.count(value.len())
    }

    fn serialize_tuple(self, _: usize) -> Result<Ordered<'a>, Error> {
        self.ordered(0)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Ordered<'a>, Error> {
        self.ordered(0)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        at: u32,
        _: &str,
        _: usize,
    ) -> Result<Ordered<'a>, Error> {
        self.ordered(at)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Ordered<'a>, Error> {
        self.ordered(0)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        at: u32,
        _: &str,
        _: usize,
    ) -> Result<Ordered<'a>, Error> {
        self.ordered(at)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Unordered<'a>, Error> {
        self.count(len.unwrap_or(0))?;
        self.unordered()
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Unordered<'a>, Error> {
        let why = "postcard cannot write a map of unknown length, as `#[serde(flatten)]` makes";
        let len = len.or(self.is_human_readable().then_some(0));
        self.count(len.ok_or_else(|| Error(why.into()))?)?;
        self.unordered()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(1, value.serialize(self.descend()?)?))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<u64, Error> {
        value.serialize(self.descend()?)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        at: u32,
        _: &str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(at.into(), value.serialize(self.descend()?)?))
    }

    fn is_human_readable(&self) -> bool {
        self.encoding.format == Format::Json
    }
}

/// Implements a trait for tuples or, with the type of a field's name, for structs.
macro_rules! ordered {
    ($trait:ident, $add:ident $(, $name:ty)?) => {
        impl ser::$trait for Ordered<'_> {
            type Ok = u64;
            type Error = Error;

            fn $add<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                self.hash = mix(self.hash, value.serialize(self.hasher)?);
                Ok(())
            }

            $(fn skip_field(&mut self, name: $name) -> Result<(), Error> {
                if self.hasher.encoding.format == Format::Json {
                    self.hash = mix(self.hash, u64::MAX);
                    return Ok(());
                }
                Err(Error(format!(
                    "postcard cannot read a value that omits the field `{name}`; remove its \
                     `skip_serializing_if`"
                )))
            })?

            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
            }
        }
    };
}

ordered!(SerializeTuple, serialize_element);
ordered!(SerializeTupleStruct, serialize_field);
ordered!(SerializeTupleVariant, serialize_field);
ordered!(SerializeStruct, serialize_field, &str);
ordered!(SerializeStructVariant, serialize_field, &str);

impl ser::SerializeSeq for Unordered<'_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        ser::SerializeMap::serialize_value(self, value)
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}

impl ser::SerializeMap for Unordered<'_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(self.hasher)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let value = value.serialize(self.hasher)?;
        self.sum = self.sum.wrapping_add(mix(self.key, value));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}
