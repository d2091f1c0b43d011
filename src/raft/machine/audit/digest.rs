//! [`Digest`]: a hash of a state that is the same in every program with equal values.
//!
//! Digests are stored and sent, so the hash must not change without a new format of the checksums.
//! It detects mistakes, not attacks. It leaves out what correct programs may differ in:
//!
//! * the names of types, fields and variants, the width of integers, and newtypes;
//! * the order within collections and text, because either may come from a `HashMap`;
//! * the text in a value of the response's type, because a state may remember responses.

use std::any::type_name;
use std::cell::Cell;
use std::fmt::Error;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize, ser};

/// About the most values that a digest visits, which bounds how long it holds up other requests. The
/// elements of a collection share its budget equally, because their order may differ. One with too many
/// counts only by its length. A field gets what the fields before it have left.
const VALUES_MAX: usize = 1 << 23;
/// This many bytes of text count as one value.
const TEXT_BYTES_PER_VALUE: usize = 8;

/// The hash of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digest {
    /// Only digests with the same `layout` can be compared.
    layout: u64,
    hash: Hash,
    /// How many texts were left out. A program with another type of response may leave out others.
    texts_left_out: u64,
}

/// The hash of a value, with and without its text.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Hash {
    whole: u64,
    without_text: u64,
}

impl Hash {
    fn of(number: impl Into<u64>) -> Hash {
        let whole = number.into();
        Hash {
            whole,
            without_text: whole,
        }
    }

    fn join(self, other: Hash, join: fn(u64, u64) -> u64) -> Hash {
        Hash {
            whole: join(self.whole, other.whole),
            without_text: join(self.without_text, other.without_text),
        }
    }

    fn then(self, next: Hash) -> Hash {
        self.join(next, mix)
    }
}

impl Digest {
    /// Hashes a state, unless it cannot be serialized. `layout` comes from its schema.
    pub fn of<Response>(state: &impl Serialize, layout: u64) -> Option<Self> {
        Digest::within(state, layout, type_name::<Response>(), VALUES_MAX)
    }

    pub(super) fn within(
        state: &impl Serialize,
        layout: u64,
        response: &str,
        budget: usize,
    ) -> Option<Self> {
        let texts_left_out = &Cell::new(0);
        let hasher = Hasher {
            budget,
            spent: &Cell::new(0),
            response,
            is_in_response: false,
            texts_left_out,
        };
        Some(Digest {
            layout,
            hash: state.serialize(hasher).ok()?,
            texts_left_out: texts_left_out.get(),
        })
    }

    pub(super) fn contradicts(self, other: Digest) -> bool {
        let differs = match self.texts_left_out == other.texts_left_out {
            true => self.hash != other.hash,
            false => self.hash.without_text != other.hash.without_text,
        };
        self.layout == other.layout && differs
    }
}

/// Combines two hashes so that their order matters.
pub(crate) const fn mix(first: u64, second: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (first.wrapping_add(1).wrapping_mul(ODD) ^ second).wrapping_mul(ODD);
    (mixed ^ mixed >> 32).wrapping_mul(ODD).rotate_left(29)
}

fn integer(value: i128) -> Hash {
    Hash::of(mix((value >> 64) as u64, value as u64))
}

/// Hashes bytes as a sequence of `u8`.
fn bytes(bytes: &[u8], budget: usize) -> u64 {
    /// What each byte adds as an element.
    static TERMS: LazyLock<[u64; 256]> =
        LazyLock::new(|| std::array::from_fn(|byte| mix(0, integer(byte as i128).whole)));
    let (counted, terms) = (if bytes.len() <= budget { bytes } else { &[] }, &*TERMS);
    let terms = counted.iter().map(|it| terms[usize::from(*it)]);
    let sum = terms.fold(0, u64::wrapping_add);
    mix(bytes.len() as u64, sum)
}

#[derive(Clone, Copy)]
struct Hasher<'a> {
    budget: usize,
    /// Counts the visited elements, and the fields after the first of each record. So neither a
    /// newtype nor the length of a text changes what is visited.
    spent: &'a Cell<usize>,
    /// The name of the response's type.
    response: &'a str,
    is_in_response: bool,
    texts_left_out: &'a Cell<u64>,
}

impl<'a> Hasher<'a> {
    fn part<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Hash, Error> {
        self.is_in_response |= type_name::<T>().trim_start_matches('&') == self.response;
        value.serialize(self)
    }

    fn spend(self, values: usize) {
        self.spent.set(self.spent.get() + values);
    }

    fn record(self, variant: Option<u32>) -> Result<Record<'a>, Error> {
        Ok(Record {
            hasher: self,
            variant,
            hash: None,
        })
    }

    fn collection(self, len: Option<usize>) -> Result<Collection<'a>, Error> {
        let len = len.ok_or(Error)?;
        if len <= self.budget {
            self.spend(len);
        }
        let hasher = Hasher {
            budget: self.budget / len.max(1),
            ..self
        };
        Ok(Collection {
            hasher,
            len,
            key: Hash::default(),
            sum: Hash::default(),
        })
    }
}

/// The hash of a tuple or struct so far. That of a single field is the field's own.
struct Record<'a> {
    hasher: Hasher<'a>,
    variant: Option<u32>,
    hash: Option<Hash>,
}

/// The hash of a sequence or map so far.
struct Collection<'a> {
    hasher: Hasher<'a>,
    len: usize,
    key: Hash,
    sum: Hash,
}

/// Defines methods of the serializer. Each argument that has no name is ignored.
macro_rules! methods {
    ($($name:ident$(<$generic:ident>)?($this:tt $(, $argument:tt: $type:ty)*) $(-> $ok:ty)? = $value:expr;)*) => {$(
        fn $name$(<$generic: Serialize + ?Sized>)?(self $(, $argument: $type)*) -> Result<methods!(@ok $($ok)?), Error> {
            let $this = self;
            $value
        }
    )*};
    (@ok) => { Hash };
    (@ok $ok:ty) => { $ok };
}

impl<'a> ser::Serializer for Hasher<'a> {
    type Ok = Hash;
    type Error = Error;
    type SerializeSeq = Collection<'a>;
    type SerializeMap = Collection<'a>;
    type SerializeTuple = Record<'a>;
    type SerializeTupleStruct = Record<'a>;
    type SerializeTupleVariant = Record<'a>;
    type SerializeStruct = Record<'a>;
    type SerializeStructVariant = Record<'a>;

    methods! {
        serialize_bool(_, value: bool) = Ok(Hash::of(value));
        serialize_u8(_, value: u8) = Ok(integer(value.into()));
        serialize_u16(_, value: u16) = Ok(integer(value.into()));
        serialize_u32(_, value: u32) = Ok(integer(value.into()));
        serialize_u64(_, value: u64) = Ok(integer(value.into()));
        serialize_u128(_, value: u128) = Ok(integer(value as i128));
        serialize_i8(_, value: i8) = Ok(integer(value.into()));
        serialize_i16(_, value: i16) = Ok(integer(value.into()));
        serialize_i32(_, value: i32) = Ok(integer(value.into()));
        serialize_i64(_, value: i64) = Ok(integer(value.into()));
        serialize_i128(_, value: i128) = Ok(integer(value));
        serialize_f32(it, value: f32) = it.serialize_f64(value.into());
        // The bits of a NaN depend on the CPU.
        serialize_f64(_, value: f64) = Ok(Hash::of(if value.is_nan() { 1 } else { value.to_bits() }));
        serialize_char(it, value: char) = it.serialize_str(value.encode_utf8(&mut [0; 4]));
        serialize_bytes(it, value: &[u8]) = it.collection(Some(value.len())).map(|_| Hash::of(bytes(value, it.budget)));
        serialize_none(_) = Ok(Hash::default());
        serialize_some<T>(it, value: &T) = Ok(Hash::of(true).then(it.part(value)?));
        serialize_unit(_) = Ok(Hash::default());
        serialize_unit_struct(_, _: &str) = Ok(Hash::default());
        serialize_unit_variant(_, _: &str, at: u32, _: &str) = Ok(Hash::of(at).then(Hash::default()));
        serialize_newtype_struct<T>(it, _: &str, value: &T) = it.part(value);
        serialize_newtype_variant<T>(it, _: &str, at: u32, _: &str, value: &T) = Ok(Hash::of(at).then(it.part(value)?));
        serialize_seq(it, len: Option<usize>) -> Collection<'a> = it.collection(len);
        serialize_map(it, len: Option<usize>) -> Collection<'a> = it.collection(len);
        serialize_tuple(it, _: usize) -> Record<'a> = it.record(None);
        serialize_tuple_struct(it, _: &str, _: usize) -> Record<'a> = it.record(None);
        serialize_struct(it, _: &str, _: usize) -> Record<'a> = it.record(None);
        serialize_tuple_variant(it, _: &str, at: u32, _: &str, _: usize) -> Record<'a> = it.record(Some(at));
        serialize_struct_variant(it, _: &str, at: u32, _: &str, _: usize) -> Record<'a> = it.record(Some(at));
    }

    fn serialize_str(self, value: &str) -> Result<Hash, Error> {
        if self.is_in_response {
            self.texts_left_out.set(self.texts_left_out.get() + 1);
            return Ok(Hash::default());
        }
        let budget = self.budget.saturating_mul(TEXT_BYTES_PER_VALUE);
        Ok(Hash {
            whole: bytes(value.as_bytes(), budget),
            without_text: 0,
        })
    }

    /// Does not even iterate over a collection that is too long.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<Hash, Error> {
        let mut elements = elements.into_iter();
        let mut sequence = self.collection(exact_len(&elements))?;
        if sequence.is_within_budget() {
            elements.try_for_each(|it| ser::SerializeSeq::serialize_element(&mut sequence, &it))?;
        }
        ser::SerializeSeq::end(sequence)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<Hash, Error> {
        let mut entries = entries.into_iter();
        let mut map = self.collection(exact_len(&entries))?;
        if map.is_within_budget() {
            entries.try_for_each(|(key, value)| {
                ser::SerializeMap::serialize_entry(&mut map, &key, &value)
            })?;
        }
        ser::SerializeMap::end(map)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

fn exact_len(iterator: &impl Iterator) -> Option<usize> {
    let (least, most) = iterator.size_hint();
    most.filter(|most| *most == least)
}

/// Implements a trait for tuples or, with the type of a field's name, for structs.
macro_rules! records {
    ($($trait:ident $add:ident $($name:ty)?;)*) => {$(
        impl ser::$trait for Record<'_> {
            type Ok = Hash;
            type Error = Error;

            fn $add<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                self.add(value)
            }

            fn end(self) -> Result<Hash, Error> {
                let hash = self.hash.unwrap_or_default();
                Ok(self.variant.map_or(hash, |at| Hash::of(at).then(hash)))
            }
        }
    )*};
}

records! {
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
    SerializeStruct serialize_field &str;
    SerializeStructVariant serialize_field &str;
}

impl Record<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.hasher.budget == 0 {
            return Ok(());
        }
        let before = self.hasher.spent.get();
        let field = self.hasher.part(value)?;
        let cost = self.hasher.spent.get() - before;
        self.hasher.budget = self.hasher.budget.saturating_sub(cost + 1);
        self.hasher.spend(usize::from(self.hash.is_some()));
        self.hash = Some(self.hash.map_or(field, |hash| hash.then(field)));
        Ok(())
    }
}

impl Collection<'_> {
    fn is_within_budget(&self) -> bool {
        self.hasher.budget > 0
    }
}

impl ser::SerializeSeq for Collection<'_> {
    type Ok = Hash;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        ser::SerializeMap::serialize_value(self, value)
    }

    fn end(self) -> Result<Hash, Error> {
        ser::SerializeMap::end(self)
    }
}

impl ser::SerializeMap for Collection<'_> {
    type Ok = Hash;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        if self.is_within_budget() {
            // A key is no response, even if it has the same type.
            self.key = key.serialize(self.hasher)?;
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.is_within_budget() {
            let entry = self.key.then(self.hasher.part(value)?);
            self.sum = self.sum.join(entry, u64::wrapping_add);
        }
        Ok(())
    }

    fn end(self) -> Result<Hash, Error> {
        Ok(Hash::of(self.len as u64).then(self.sum))
    }
}
