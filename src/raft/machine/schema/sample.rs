//! Makes up a value, so that tracing can get past a field of a tuple.
//!
//! A type may reject a made-up value, and a recursive enum needs a variant that ends. A failed attempt
//! therefore advances one choice, and asks to be repeated.

use std::any::type_name;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::value::{Error, MapDeserializer, SeqDeserializer, U32Deserializer};
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, SeqAccess, VariantAccess, Visitor,
};

/// Text that common types accept, such as numbers, times, addresses and URLs.
const TEXTS: [&str; 5] = [
    "1",
    "2000-01-01T00:00:00Z",
    "2000-01-01T00:00:00",
    "2000-01-01",
    "http://a@a.a",
];
/// The lengths of UUIDs and of common hashes and keys.
const BYTES: [usize; 3] = [16, 32, 0];

/// The type and position of each value that is being made up, outermost first.
type Path = Vec<(&'static str, usize)>;

#[derive(Default)]
pub(super) struct Sampler {
    path: RefCell<Path>,
    choices: RefCell<BTreeMap<Path, usize>>,
    /// Whether the last failure has advanced a choice. The tracer resets it.
    pub(super) wants_retry: Cell<bool>,
}

impl Sampler {
    /// Makes up the value for a position in a tuple.
    pub(super) fn make<'de, S: DeserializeSeed<'de>>(
        &self,
        position: usize,
        seed: S,
    ) -> Result<S::Value, Error> {
        let name = type_name::<S::Value>();
        if self.path.borrow().iter().any(|(outer, _)| *outer == name) {
            return Err(stop());
        }
        self.path.borrow_mut().push((name, position));
        let path = self.path.borrow().clone();
        let choice = self.choices.borrow().get(&path).copied().unwrap_or(0);
        let (sampler, options) = (self, &Cell::new(1));
        let sample = Sample {
            sampler,
            choice,
            options,
        };
        let made = catch_unwind(AssertUnwindSafe(|| seed.deserialize(sample)));
        let made = made.unwrap_or_else(|_| Err(stop()));
        self.path.borrow_mut().pop();
        if made.is_err() && choice + 1 < options.get() && !self.wants_retry.replace(true) {
            self.choices.borrow_mut().insert(path, choice + 1);
        }
        made
    }
}

/// Returns the error that ends an attempt. Its text is never shown.
pub(super) fn stop() -> Error {
    Error::custom("")
}

#[derive(Clone, Copy)]
struct Sample<'a> {
    sampler: &'a Sampler,
    choice: usize,
    /// The number of choices that could give another value.
    options: &'a Cell<usize>,
}

impl Sample<'_> {
    fn choose(self, options: usize) -> usize {
        self.options.set(self.options.get().max(options));
        self.choice % options.max(1)
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit((self.choose(2) == 0).into())
        }
    )*};
}

macro_rules! values {
    ($($($method:ident)* => |$sample:pat_param, $visitor:pat_param| $value:expr;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, $visitor: V) -> Result<V::Value, Error> {
            let $sample = self;
            $value
        }
    )*)*};
}

impl<'de> Deserializer<'de> for Sample<'_> {
    type Error = Error;

    numbers! {
        deserialize_bool visit_bool deserialize_f32 visit_f32 deserialize_f64 visit_f64
        deserialize_u8 visit_u8 deserialize_u16 visit_u16 deserialize_u32 visit_u32
        deserialize_u64 visit_u64 deserialize_u128 visit_u128
        deserialize_i8 visit_i8 deserialize_i16 visit_i16 deserialize_i32 visit_i32
        deserialize_i64 visit_i64 deserialize_i128 visit_i128
    }

    values! {
        deserialize_any deserialize_identifier deserialize_ignored_any => |_, _| Err(stop());
        deserialize_char => |_, visitor| visitor.visit_char('a');
        deserialize_str deserialize_string => |it, visitor| {
            visitor.visit_borrowed_str(TEXTS[it.choose(TEXTS.len())])
        };
        deserialize_bytes deserialize_byte_buf => |it, visitor| {
            visitor.visit_borrowed_bytes(&[1; 32][..BYTES[it.choose(BYTES.len())]])
        };
        deserialize_option => |_, visitor| visitor.visit_none();
        deserialize_unit => |_, visitor| visitor.visit_unit();
        deserialize_seq => |_, visitor| {
            visitor.visit_seq(SeqDeserializer::new(std::iter::empty::<()>()))
        };
        deserialize_map => |_, visitor| {
            visitor.visit_map(MapDeserializer::new(std::iter::empty::<((), ())>()))
        };
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, v: V) -> Result<V::Value, Error> {
        v.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, v: V) -> Result<V::Value, Error> {
        v.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        v.visit_seq(Fields(self.sampler, 0..len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let choice = self.choose(variants.len());
        visitor.visit_enum(Sample { choice, ..self })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> EnumAccess<'de> for Sample<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let index = u32::try_from(self.choice).map_err(|_| stop())?;
        Ok((seed.deserialize(U32Deserializer::new(index))?, self))
    }
}

impl<'de> VariantAccess<'de> for Sample<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.sampler.make(self.choice, seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], v: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), v)
    }
}

/// The fields that are still to be made up.
struct Fields<'a>(&'a Sampler, std::ops::Range<usize>);

impl<'de> SeqAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.1.next().map(|at| self.0.make(at, seed)).transpose()
    }
}
