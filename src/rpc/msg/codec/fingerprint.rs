//! [`Fingerprint`], which tells whether a value has survived encoding and decoding.
//!
//! Comparing encodings cannot tell that. An equal `HashMap` encodes in another order, and a value
//! with an omitted field can decode as a different value that has the same encoding.

use std::fmt::Display;

use serde::ser::{self, Serialize};

use super::CodecError;

/// A hash of what a value serializes. It detects mistakes, not attacks, and is never stored.
///
/// It ignores the order within maps and sequences, because serde does not tell a set from a list. Of
/// a string it has only the length, because the string may be the JSON of a `HashMap`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Computes a value's fingerprint.
    ///
    /// # Errors
    /// If the value cannot be serialized, or omits a field.
    pub fn of<T: Serialize>(value: &T) -> Result<Self, CodecError> {
        hash(value).map(Fingerprint).map_err(CodecError::encode)
    }

    /// Checks the result of decoding the value that has this fingerprint.
    ///
    /// # Errors
    /// If decoding has failed, or has given another value.
    pub fn verify<T: Serialize>(self, decoded: Result<T, impl Display>) -> Result<(), CodecError> {
        let why = match decoded {
            Ok(value) if Fingerprint::of(&value) == Ok(self) => return Ok(()),
            Ok(_) => "it decodes as another value".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(CodecError::Encode(format!(
            "postcard cannot read this `{}` back: {why}. Its `Serialize` and `Deserialize` must \
             agree, without relying on field names or type tags as `serde_json::Value` does",
            std::any::type_name::<T>()
        )))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Error(String);

impl ser::Error for Error {
    fn custom<T: Display>(why: T) -> Self {
        Error(why.to_string())
    }
}

fn hash<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    value.serialize(Hasher)
}

/// Combines two hashes so that their order matters.
fn mix(first: u64, second: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (first.wrapping_add(1).wrapping_mul(ODD) ^ second).wrapping_mul(ODD);
    (mixed ^ mixed >> 32).wrapping_mul(ODD).rotate_left(29)
}

struct Hasher;

/// The hash of a tuple or struct so far.
struct Ordered(u64);

/// The hash of a sequence or map so far.
#[derive(Default)]
struct Unordered {
    sum: u64,
    key: u64,
}

/// Defines methods of the serializer that cannot fail.
macro_rules! methods {
    ($($name:ident($($argument:tt: $type:ty),*) -> $output:ty = $value:expr;)*) => {$(
        fn $name(self, $($argument: $type),*) -> Result<$output, Error> {
            Ok($value)
        }
    )*};
}

impl ser::Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Unordered;
    type SerializeMap = Unordered;
    type SerializeTuple = Ordered;
    type SerializeTupleStruct = Ordered;
    type SerializeTupleVariant = Ordered;
    type SerializeStruct = Ordered;
    type SerializeStructVariant = Ordered;

    methods! {
        serialize_bool(value: bool) -> u64 = value.into();
        serialize_char(value: char) -> u64 = value.into();
        serialize_u8(value: u8) -> u64 = value.into();
        serialize_u16(value: u16) -> u64 = value.into();
        serialize_u32(value: u32) -> u64 = value.into();
        serialize_u64(value: u64) -> u64 = value;
        serialize_i8(value: i8) -> u64 = value as u64;
        serialize_i16(value: i16) -> u64 = value as u64;
        serialize_i32(value: i32) -> u64 = value as u64;
        serialize_i64(value: i64) -> u64 = value as u64;
        serialize_u128(value: u128) -> u64 = mix((value >> 64) as u64, value as u64);
        serialize_i128(value: i128) -> u64 = mix((value >> 64) as u64, value as u64);
        serialize_f32(value: f32) -> u64 = value.to_bits().into();
        serialize_f64(value: f64) -> u64 = value.to_bits();
        serialize_str(value: &str) -> u64 = value.len() as u64;
        serialize_bytes(value: &[u8]) -> u64 = value.len() as u64;
        serialize_none() -> u64 = 0;
        serialize_unit() -> u64 = 0;
        serialize_unit_struct(_: &str) -> u64 = 0;
        serialize_unit_variant(_: &str, at: u32, _: &str) -> u64 = at.into();
        serialize_tuple(_: usize) -> Ordered = Ordered(0);
        serialize_tuple_struct(_: &str, _: usize) -> Ordered = Ordered(0);
        serialize_tuple_variant(_: &str, at: u32, _: &str, _: usize) -> Ordered = Ordered(at.into());
        serialize_struct(_: &str, _: usize) -> Ordered = Ordered(0);
        serialize_struct_variant(_: &str, at: u32, _: &str, _: usize) -> Ordered = Ordered(at.into());
        serialize_seq(_: Option<usize>) -> Unordered = Unordered::default();
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Unordered, Error> {
        let why = "postcard cannot write a map of unknown length, as `#[serde(flatten)]` makes";
        len.map(|_| Unordered::default())
            .ok_or_else(|| Error(why.into()))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(1, hash(value)?))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<u64, Error> {
        hash(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        at: u32,
        _: &str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(at.into(), hash(value)?))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements a trait for tuples or, with the type of a field's name, for structs.
macro_rules! ordered {
    ($trait:ident, $add:ident $(, $name:ty)?) => {
        impl ser::$trait for Ordered {
            type Ok = u64;
            type Error = Error;

            fn $add<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                self.0 = mix(self.0, hash(value)?);
                Ok(())
            }

            $(fn skip_field(&mut self, name: $name) -> Result<(), Error> {
                Err(Error(format!(
                    "postcard cannot read a value that omits the field `{name}`; remove its \
                     `skip_serializing_if`"
                )))
            })?

            fn end(self) -> Result<u64, Error> {
                Ok(self.0)
            }
        }
    };
}

ordered!(SerializeTuple, serialize_element);
ordered!(SerializeTupleStruct, serialize_field);
ordered!(SerializeTupleVariant, serialize_field);
ordered!(SerializeStruct, serialize_field, &str);
ordered!(SerializeStructVariant, serialize_field, &str);

impl ser::SerializeSeq for Unordered {
    type Ok = u64;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        ser::SerializeMap::serialize_value(self, value)
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}

impl ser::SerializeMap for Unordered {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = hash(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(mix(self.key, hash(value)?));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}
