//! Tests of the check that a value can be read back.

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::net::IpAddr;

use serde::Deserialize;

use super::*;

#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Put {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl: Option<u8>,
    key: u8,
    value: Vec<u8>,
}

fn put(ttl: Option<u8>, key: u8, value: &[u8]) -> Put {
    let value = value.to_vec();
    Put { ttl, key, value }
}

#[track_caller]
fn assert_refused<T: Serialize + DeserializeOwned>(value: T, cause: &str) {
    let result = Postcard.encode(&value);
    assert!(
        matches!(&result, Err(CodecError::Encode(why)) if why.contains(cause)),
        "{result:?}"
    );
}

#[test]
fn a_value_that_shares_its_encoding_with_another_is_refused() {
    let (sent, other) = (put(None, 1, &[7, 0]), put(Some(2), 7, &[]));
    assert_eq!(Postcard.encode_unchecked(&sent), Postcard.encode(&other));
    assert_refused(sent, "`ttl`; remove its `skip_serializing_if`");

    // serde does not report the omission of a field that has no name.
    #[derive(Serialize, Deserialize)]
    struct Unnamed(
        #[serde(skip_serializing_if = "Option::is_none")] Option<u8>,
        u8,
        Vec<u8>,
    );
    assert_refused(Unnamed(None, 1, vec![7, 0]), "another value");
}

/// serde counts a skipped variant when it writes, but not when it reads.
#[test]
fn a_variant_after_a_skipped_one_is_refused() {
    #[derive(Serialize, Deserialize)]
    enum Order {
        Show(u8),
        #[serde(skip)]
        _Local,
        Keep(u8),
        Erase(u8),
    }
    assert!(Postcard.encode(&Order::Show(1)).is_ok());
    assert_refused(Order::Keep(1), "`#[serde(skip)]` must come last");
    assert_refused(Order::Erase(1), "`#[serde(skip)]` must come last");
}

#[test]
fn a_type_may_normalize_its_text_but_not_lose_it() {
    #[derive(Serialize, Deserialize)]
    #[serde(from = "String")]
    struct Amount(String);

    impl From<String> for Amount {
        fn from(text: String) -> Self {
            Amount(text.trim_start_matches('-').to_owned())
        }
    }

    let (zero, lost) = (Amount("-0.00".into()), Amount("-".into()));
    assert!(Postcard.encode(&zero).is_ok() && Json.encode(&zero).is_ok());
    assert!(Json.encode(&lost).is_err());
    assert_refused(lost, "another value");
}

#[test]
fn json_refuses_what_it_would_change() {
    let results = [
        Json.encode(&f64::NAN),
        Json.encode(&vec![Some(f32::INFINITY)]),
        Json.encode(&Some(None::<u8>)),
        Json.encode(&Some(())),
    ];
    for result in results {
        assert!(
            matches!(&result, Err(CodecError::Encode(why)) if why.contains("writes `null`")),
            "{result:?}"
        );
    }
}

#[test]
fn json_accepts_what_relies_on_names() {
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Open {
            put: Put,
            #[serde(flatten)]
            rest: HashMap<String, serde_json::Value>,
        },
    }
    let rest = (0..50).map(|it| (it.to_string(), serde_json::json!([it, -1, 0.5, null])));
    let (put, rest) = (put(None, 1, &[7]), rest.collect());
    let value = (Tagged::Open { put, rest }, IpAddr::from([127, 0, 0, 1]));
    assert_eq!(Json.decode(&Json.encode(&value).unwrap()), Ok(value));
}

proptest::proptest! {
    #[test]
    fn json_keeps_every_bit_of_a_finite_number(bits: (u64, u32)) {
        let (double, single) = (f64::from_bits(bits.0), f32::from_bits(bits.1));
        let arrived = Json.encode(&(double, single)).and_then(|it| Json.decode::<(f64, f32)>(&it));
        assert_eq!(
            arrived.ok().map(|it| (it.0.to_bits(), it.1.to_bits())),
            (double.is_finite() && single.is_finite()).then_some(bits)
        );
    }
}

#[test]
fn errors_name_what_postcard_cannot_read() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
    }
    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        rest: HashMap<String, u8>,
    }
    assert_refused(
        serde_json::json!({ "a": 1 }),
        "cannot decode a `serde_json::Value`",
    );
    assert_refused(Untagged::Number(1), "`untagged`");
    assert_refused(Flat { rest: [].into() }, "flatten");
    let unchecked = Postcard.encode_unchecked(&put(None, 9, &[])).unwrap();
    let error = Postcard.decode::<Put>(&unchecked).unwrap_err();
    assert!(error.to_string().contains("skip_serializing_if"), "{error}");
}

#[test]
fn unordered_collections_and_skipped_caches_are_accepted() {
    #[derive(Serialize, Deserialize)]
    struct Cached(u8, #[serde(skip)] u8);
    let sets = (0..50).map(|it| (it.to_string(), (0..it).collect()));
    let sets: HashMap<String, HashSet<i128>> = sets.collect();
    let (heap, address) = (BinaryHeap::from_iter(0..50), IpAddr::from([127, 0, 0, 1]));
    let value = (Cached(1, 2), sets, heap, address, f64::NAN);
    let bytes = Postcard.encode(&value).unwrap();
    assert_eq!(bytes, Postcard.encode_unchecked(&value).unwrap());
    assert_eq!(postcard::from_bytes::<Cached>(&bytes).unwrap().1, 0);
}

#[test]
fn a_map_that_is_stored_as_json_text_is_accepted() {
    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    #[serde(into = "String", from = "String")]
    struct Text(HashMap<u8, u8>);
    impl From<Text> for String {
        fn from(text: Text) -> Self {
            serde_json::to_string(&text.0).unwrap()
        }
    }
    impl From<String> for Text {
        fn from(json: String) -> Self {
            Text(serde_json::from_str(&json).unwrap())
        }
    }
    let value = Text((0..50).zip(1..).collect());
    let bytes = Postcard.encode(&value).unwrap();
    assert_eq!(Postcard.decode(&bytes), Ok(value));
}

/// Has a way to nest for each kind of value in serde's data model.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
enum Nest {
    End,
    Newtype(Box<Nest>),
    Tuple(u8, Box<Nest>),
    Struct { inner: Box<Nest> },
    InOption(Option<Box<Nest>>),
    InList(Vec<Nest>),
    InKey(BTreeMap<Nest, u8>),
    InValue(BTreeMap<u8, Nest>),
    InPair(Box<(u8, Nest)>),
    InNewtype(Box<Wrapped>),
    InUnnamed(Box<Numbered>),
    InNamed(Box<Named>),
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Wrapped(Nest);

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Numbered(u8, Nest);

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Named {
    inner: Nest,
}

type Wrap = fn(Nest) -> Nest;

/// Each way to nest, with the levels that it takes.
const WRAPS: [(Wrap, usize); 11] = [
    (|it| Nest::Newtype(it.into()), 1),
    (|it| Nest::Tuple(7, it.into()), 1),
    (|it| Nest::Struct { inner: it.into() }, 1),
    (|it| Nest::InOption(Some(it.into())), 2),
    (|it| Nest::InList(vec![Nest::End, it]), 2),
    (|it| Nest::InKey([(it, 7)].into()), 2),
    (|it| Nest::InValue([(7, it)].into()), 2),
    (|it| Nest::InPair((7, it).into()), 2),
    (|it| Nest::InNewtype(Wrapped(it).into()), 2),
    (|it| Nest::InUnnamed(Numbered(7, it).into()), 2),
    (|inner| Nest::InNamed(Named { inner }.into()), 2),
];

fn nest(wrap: Wrap, times: usize) -> Nest {
    (0..times).fold(Nest::End, |inner, _| wrap(inner))
}

#[test]
fn every_kind_of_nesting_has_the_same_limit() {
    for (wrap, levels) in WRAPS {
        let deepest = nest(wrap, DEPTH_MAX / levels);
        let bytes = Postcard.encode(&deepest).unwrap();
        assert_eq!(Postcard.decode(&bytes).as_ref(), Ok(&deepest));

        let deeper = Nest::Newtype(deepest.into());
        let bytes = Postcard.encode_unchecked(&deeper).unwrap();
        let refused = Postcard.decode::<Nest>(&bytes);
        assert_eq!(refused, Err(CodecError::Decode(too_deep())));
        assert_refused(deeper, "more than 256 levels");
    }
}

#[test]
fn a_million_levels_do_not_overflow_the_stack() {
    let refused = Postcard.decode::<Nest>(&[1; 1_000_000]);
    assert_eq!(refused, Err(CodecError::Decode(too_deep())));
    // Dropping it would recurse too.
    let value = std::mem::ManuallyDrop::new(nest(WRAPS[0].0, 1_000_000));
    let refused = Postcard.encode(&*value);
    assert_eq!(refused, Err(CodecError::Encode(too_deep())));
}

#[test]
fn width_does_not_count_as_depth() {
    let wide = Nest::InList((0..1_000).map(|_| nest(WRAPS[4].0, 10)).collect());
    let bytes = Postcard.encode(&wide).unwrap();
    assert_eq!(Postcard.decode(&bytes), Ok(wide));
}

#[test]
fn an_oversized_value_is_refused_without_visiting_it() {
    #[derive(Clone, serde::Deserialize)]
    struct Unvisited;

    impl Serialize for Unvisited {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            panic!("it was visited");
        }
    }

    let value = (vec![vec![1_u8; 30]; 3], vec![Unvisited; 30]);
    let error = Postcard.encode_within(&value, 100).unwrap_err();
    assert!(error.to_string().contains("the limit is 100"), "{error}");
    assert!(Postcard.encode_within(&value.0, 94).is_ok());
    assert!(Postcard.encode_within(&value.0, 93).is_err());
}
