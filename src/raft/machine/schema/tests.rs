#![expect(dead_code, reason = "only the shapes of these types are used")]

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use super::shape::{Kind, Node, Part};
use super::*;

/// Declares types in a module of their own.
macro_rules! types {
    ($($module:ident { $($item:item)* })*) => {$(
        mod $module {
            #[allow(unused_imports, reason = "few modules need it")]
            use super::Email;
            $(#[derive(serde::Deserialize)] $item)*
        }
    )*};
}

/// Rejects every value that the tracer makes up.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Email;

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(_: String) -> Result<Self, Self::Error> {
        Err("no address")
    }
}

types! {
    first { pub(super) enum C { Deposit(u32), Withdraw(u32) } }
    appended { pub(super) enum C { Deposit(u32), Withdraw(u32), Close } }
    other_appended { pub(super) enum C { Deposit(u32), Withdraw(u32), Refund(u32) } }
    inserted { pub(super) enum C { Deposit(u32), Refund(u32), Withdraw(u32) } }
    removed { pub(super) enum C { Withdraw(u32) } }
    renamed { pub(super) enum D { Add(u64), Take { amount: u32 } } }
    aliased { pub(super) enum C { #[serde(alias = "A", alias = "Z")] Deposit(u32), Withdraw(u32) } }
    aliased_swap { pub(super) enum C { #[serde(alias = "B")] Withdraw(u32), Deposit(u32) } }
    longer { pub(super) enum C { Deposit(u32), Withdraw(u32, String) } }
    span { pub(super) struct S { #[serde(alias = "begin")] from: u64, owner: Email, to: u64 } }
    swapped { pub(super) struct S { to: u64, owner: Email, from: u64 } }
    signed { pub(super) struct S { from: u64, owner: Email, to: i64 } }
    grown { pub(super) struct S { from: u64, owner: Email, to: u64, note: String } }
    ids { pub(super) struct User(u64); pub(super) struct Room(u64); }
    tree { pub(super) enum T { Pair(Box<T>, Box<T>, u64), List(Vec<T>), Leaf } }
    signed_tree { pub(super) enum T { Pair(Box<T>, Box<T>, i64), List(Vec<T>), Leaf } }
    variants { pub(super) enum C { A { x: u64 }, B { x: u64 } } }
    inserted_renamed { pub(super) enum C { Deposit(u32), Refund(u32), Withdrawal(u32) } }
    appended_aliased { pub(super) enum C { Deposit(u32), #[serde(alias = "Withdraw")] Take(u32), Close } }
    strict { #[serde(deny_unknown_fields)] pub(super) struct S { owner: Email, n: u32 } }
    strict_aliased { #[serde(deny_unknown_fields)] pub(super) struct S { owner: Email, #[serde(alias = "n")] count: u32 } }
    strict_signed { #[serde(deny_unknown_fields)] pub(super) struct S { owner: Email, #[serde(alias = "n")] count: i32 } }
    other_variants { pub(super) enum C { A { x: u64 }, B { x: i64 } } }
}

fn difference<Old: DeserializeOwned, New: DeserializeOwned>() -> Option<String> {
    let (old, new) = (trace::<Old>(), trace::<New>());
    assert_eq!(merge(&old, &new).is_ok(), merge(&new, &old).is_ok());
    assert_eq!(merge(&new, &new).as_ref(), Ok(&new));
    merge(&new, &old).err()
}

#[track_caller]
fn assert_refused<Old: DeserializeOwned, New: DeserializeOwned>(why: &str) {
    let found = difference::<Old, New>().expect("the types differ");
    assert!(found.contains(std::any::type_name::<New>()), "{found}");
    assert!(found.contains(why), "{found}");
}

#[test]
fn changes_that_keep_the_meaning_are_accepted() {
    assert_eq!(difference::<first::C, appended::C>(), None);
    assert_eq!(difference::<first::C, renamed::D>(), None);
    assert_eq!(difference::<first::C, aliased::C>(), None);
    assert_eq!(difference::<first::C, appended_aliased::C>(), None);
    assert_eq!(difference::<strict::S, strict_aliased::S>(), None);
    assert_eq!(difference::<BTreeSet<u8>, HashSet<u8>>(), None);
    assert_eq!(difference::<u64, ids::User>(), None);
    assert_eq!(difference::<Vec<u8>, Bytes>(), None);
    assert_eq!(difference::<BTreeMap<u8, i16>, HashMap<u8, i64>>(), None);
}

#[test]
fn changes_that_would_be_misread_name_the_type_and_the_difference() {
    assert_refused::<u64, i64>("has `i64` in place of `u64`");
    assert_refused::<u8, u16>("has `u16` in place of `u8`");
    assert_refused::<f32, f64>("has `f64` in place of `f32`");
    assert_refused::<Option<u8>, Vec<u8>>("has `Sequence` in place of `Option`");
    assert_refused::<[u8; 16], [u8; 32]>("32 fields in place of 16");
    assert_refused::<first::C, inserted::C>("`Withdraw` at position 3 instead of 2");
    assert_refused::<first::C, inserted_renamed::C>("`Refund` in place of `Withdraw`");
    assert_refused::<strict::S, strict_signed::S>("`i32` in place of `u32`");
    assert_refused::<first::C, removed::C>("`Withdraw` at position 1 instead of 2");
    assert_refused::<aliased::C, aliased_swap::C>("`Deposit` at position 2 instead of 1");
    assert_refused::<first::C, longer::C>(".Withdraw`, this program has 2 fields");
    assert_refused::<span::S, grown::S>("4 fields in place of 3");
    assert_refused::<signed::S, swapped::S>("`from` at position 3 instead of 1");
    assert_refused::<(ids::User, ids::Room), (ids::Room, ids::User)>("`User` at position 2");
    assert_refused::<variants::C, other_variants::C>(".B.x`");
}

#[test]
fn a_change_is_found_behind_recursive_nested_and_validating_types() {
    type Behind<T> = (NonZeroU32, SocketAddr, Duration, Bytes, tree::T, T);
    type Within<T> = BTreeMap<String, Vec<Option<Result<first::C, T>>>>;
    assert_refused::<span::S, signed::S>(".to`");
    assert_refused::<tree::T, signed_tree::T>(".Pair.2`");
    assert_refused::<Behind<u64>, Behind<i64>>(".5`");
    assert_refused::<Within<first::C>, Within<inserted::C>>(".Err`");
    assert_refused::<Duration, (u64, i32)>("`i32` in place of `u32`");
}

#[test]
fn a_set_may_become_a_sequence_but_not_the_other_way() {
    let (list, set) = (trace::<Vec<i64>>(), trace::<BTreeSet<i64>>());
    assert!(merge(&set, &list).is_err_and(|why| why.contains("drops duplicates")));
    assert!(merge(&list, &set).is_ok());
    assert!(check(&list, &set).is_err_and(|why| why.contains("that member has a set")));
    // Release 0.2.0 recorded both alike.
    let mut recorded = set.clone();
    recorded.nodes[0].name = "Vec".into();
    assert!(merge(&set, &recorded).is_ok() && merge(&list, &recorded).is_ok());
}

#[test]
fn a_type_that_panics_at_an_error_is_traced() {
    #[derive(Deserialize)]
    struct Name(#[serde(deserialize_with = "expecting")] String);
    fn expecting<'de, D: serde::Deserializer<'de>>(input: D) -> Result<String, D::Error> {
        Ok(String::deserialize(input).expect("a name is a string"))
    }
    assert_eq!(difference::<(Name, u64), (String, u64)>(), None);
    assert_refused::<(Name, u64), (Name, i64)>("`i64` in place of `u64`");
}

#[test]
fn the_stored_schema_remembers_a_variant_across_a_rollback() {
    let (state, commands) = (None, Some(0));
    let adopt = |schema: Schema, stored| schema.adopt(stored, InUse { state, commands });
    let stored = adopt(Schema::of::<u64, appended::C, ()>(), None).unwrap();
    // Without a snapshot, the state may change.
    let rolled_back = adopt(Schema::of::<i64, first::C, ()>(), Some(&stored)).unwrap();
    let again = adopt(Schema::of::<i64, first::C, ()>(), Some(&rolled_back));
    assert_eq!(again.as_ref(), Ok(&rolled_back));
    let other = adopt(
        Schema::of::<i64, other_appended::C, ()>(),
        Some(&rolled_back),
    );
    assert!(other.is_err_and(|why| why.contains(".Refund`")));
}

#[test]
fn the_encoding_of_a_schema_is_fixed() {
    let bytes = b"\x01\x01\x03u64\x01\x04\x03u64\x00\x02()\x01\x0c\x00\x00\x02()\x01\x0c\x00\x00";
    assert_eq!(Schema::decode(bytes), Ok(Schema::of::<u64, (), ()>()));
}

#[test]
fn a_hostile_schema_is_refused_within_bounds() {
    let ring = |len: usize| {
        let node = |at| Node {
            kind: Kind::List,
            name: String::new(),
            parts: vec![Part {
                names: Vec::new(),
                node: (at + 1) % len,
            }],
        };
        let (name, nodes) = (String::new(), (0..len).map(node).collect());
        Shape { name, nodes }
    };
    let endless = merge(&ring(10_007), &ring(10_009));
    assert!(endless.is_err_and(|why| why.contains("too large")));
    let schema = |state: Shape| {
        let (command, response) = (ring(1), ring(1));
        Postcard.encode_unchecked(&(
            FORMAT,
            [Types {
                state,
                command,
                response,
            }]
            .as_slice(),
        ))
    };
    let mut dangling = ring(2);
    dangling.nodes.pop();
    for shape in [dangling, ring(0), ring(200_000)] {
        assert!(Schema::decode(&schema(shape).unwrap()).is_err());
    }
    assert!(Schema::decode(&schema(ring(2)).unwrap()).is_ok());
    let mut endless = ring(1);
    endless.nodes[0].kind = Kind::Record;
    assert!(reader::may_read(&endless, &[1]) && reader::may_read(&ring(1), &[1; 10_000]));
    assert!(Schema::decode(&[2]).is_err_and(|why| why.contains("format 2")));
}
