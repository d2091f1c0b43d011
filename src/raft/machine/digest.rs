//! [`Digest`]: a hash of the values that a state serializes.
//!
//! Digests are stored and sent, so the hash must not change without a new format of the checksums.
//! It detects mistakes, not attacks. It leaves out only the order within maps and sets, and what
//! compatible types may differ in: names, newtypes, and the width of integers of 16 bits or more.

use std::any::type_name;
use std::fmt::Error;
use std::hash::Hasher as _;

use serde::{Deserialize, Serialize, ser};
use siphasher::sip::SipHasher13;

/// The hash of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digest(pub(crate) u64);

impl Digest {
    /// Hashes a value, unless it cannot be serialized.
    pub(crate) fn of(value: &impl Serialize) -> Option<Self> {
        let mut hasher = Hasher::default();
        hasher.add(value).ok()?;
        Some(Digest(hasher.sip.finish()))
    }
}

#[derive(Default)]
struct Hasher {
    sip: SipHasher13,
    /// The name of the innermost type that is being serialized.
    type_name: &'static str,
}

impl Hasher {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.type_name = type_name::<T>();
        value.serialize(self)
    }

    fn write(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.sip.write(bytes.as_ref());
        self
    }

    fn number(&mut self, value: impl Into<i128>) -> &mut Self {
        self.write(value.into().to_le_bytes())
    }

    fn collection(
        &mut self,
        len: Option<usize>,
        is_ordered: bool,
    ) -> Result<Collection<'_>, Error> {
        Ok(Collection {
            outer: self.number(len.ok_or(Error)? as u64),
            sum: (!is_ordered).then_some(0),
            entry: Hasher::default(),
        })
    }
}

/// Returns whether a type is a set or the iterator of one. serde calls both a sequence.
fn is_set(type_name: &str) -> bool {
    let path = type_name.split('<').next().unwrap_or(type_name);
    path.ends_with("Set") || path.contains("::set::")
}

/// A sequence, set or map that is being hashed.
struct Collection<'a> {
    outer: &'a mut Hasher,
    /// The sum of the entries' hashes, unless their order counts.
    sum: Option<u64>,
    entry: Hasher,
}

/// Defines methods of the serializer that complete a value.
macro_rules! values {
    ($($name:ident($this:tt $(, $argument:tt: $type:ty)*) = $value:expr;)*) => {$(
        fn $name(self $(, $argument: $type)*) -> Result<(), Error> {
            let $this = self;
            let _ = $value;
            Ok(())
        }
    )*};
}

/// Defines methods of the serializer that begin a tuple or struct.
macro_rules! records {
    ($($name:ident($this:tt $(, $argument:tt: $type:ty)*) = $value:expr;)*) => {$(
        fn $name(self $(, $argument: $type)*) -> Result<Self, Error> {
            let $this = self;
            Ok($value)
        }
    )*};
}

impl<'a> ser::Serializer for &'a mut Hasher {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Collection<'a>;
    type SerializeMap = Collection<'a>;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    values! {
        serialize_bool(it, value: bool) = it.write([value.into()]);
        serialize_u8(it, value: u8) = it.write([value]);
        serialize_u16(it, value: u16) = it.number(value);
        serialize_u32(it, value: u32) = it.number(value);
        serialize_u64(it, value: u64) = it.number(value);
        serialize_u128(it, value: u128) = it.number(value.cast_signed());
        serialize_i8(it, value: i8) = it.write(value.to_le_bytes());
        serialize_i16(it, value: i16) = it.number(value);
        serialize_i32(it, value: i32) = it.number(value);
        serialize_i64(it, value: i64) = it.number(value);
        serialize_i128(it, value: i128) = it.number(value);
        serialize_f32(it, value: f32) = it.serialize_f64(value.into());
        // The bits of a NaN depend on the CPU.
        serialize_f64(it, value: f64) = it.number(if value.is_nan() { u64::MAX } else { value.to_bits() });
        serialize_char(it, value: char) = it.serialize_str(value.encode_utf8(&mut [0; 4]));
        serialize_str(it, value: &str) = it.serialize_bytes(value.as_bytes());
        serialize_bytes(it, value: &[u8]) = it.number(value.len() as u64).write(value);
        serialize_none(it) = it.write([0]);
        serialize_unit(_) = ();
        serialize_unit_struct(_, _: &str) = ();
        serialize_unit_variant(it, _: &str, at: u32, _: &str) = it.number(at);
    }

    records! {
        serialize_tuple(it, _: usize) = it;
        serialize_tuple_struct(it, _: &str, _: usize) = it;
        serialize_struct(it, _: &str, _: usize) = it;
        serialize_tuple_variant(it, _: &str, at: u32, _: &str, _: usize) = it.number(at);
        serialize_struct_variant(it, _: &str, at: u32, _: &str, _: usize) = it.number(at);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.write([1]).add(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<(), Error> {
        self.add(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        at: u32,
        _: &str,
        value: &T,
    ) -> Result<(), Error> {
        self.number(at).add(value)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Collection<'a>, Error> {
        self.collection(len, !is_set(self.type_name))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Collection<'a>, Error> {
        self.collection(len, false)
    }

    /// The collections of `std` come here, so a wrapper such as `Arc` does not hide their type.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<(), Error> {
        let mut elements = elements.into_iter();
        let mut all = self.collection(elements.size_hint().1, !is_set(type_name::<I>()))?;
        elements.try_for_each(|it| ser::SerializeMap::serialize_value(&mut all, &it))?;
        ser::SerializeMap::end(all)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements a trait for tuples or, with the type of a field's name, for structs.
macro_rules! fields {
    ($($trait:ident $add:ident $($name:ty)?;)*) => {$(
        impl ser::$trait for &mut Hasher {
            type Ok = ();
            type Error = Error;

            fn $add<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                self.add(value)
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

fields! {
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
    SerializeStruct serialize_field &str;
    SerializeStructVariant serialize_field &str;
}

impl ser::SerializeSeq for Collection<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        ser::SerializeMap::serialize_value(self, value)
    }

    fn end(self) -> Result<(), Error> {
        ser::SerializeMap::end(self)
    }
}

impl ser::SerializeMap for Collection<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.entry.add(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let Some(sum) = &mut self.sum else {
            return self.outer.add(value);
        };
        self.entry.add(value)?;
        *sum = sum.wrapping_add(std::mem::take(&mut self.entry).sip.finish());
        Ok(())
    }

    fn end(self) -> Result<(), Error> {
        if let Some(sum) = self.sum {
            self.outer.number(sum);
        }
        Ok(())
    }
}
