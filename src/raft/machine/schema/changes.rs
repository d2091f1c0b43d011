//! A property test: each version of a command reads random values of every other.

use std::collections::{BTreeMap, BTreeSet};

use aqueduct_testkit::random::Random;

use super::*;

/// What a command does: the names of its effects, with their amounts.
type Meaning = Vec<(&'static str, i128)>;

/// Decodes a command from the start of the bytes, and returns its encoding.
type Read = fn(&[u8]) -> Option<(Vec<u8>, Meaning)>;

struct Version {
    name: &'static str,
    schema: Schema,
    read: Read,
}

/// Declares a module for each version, and the function that lists them.
macro_rules! versions {
    ($($name:ident { $($variants:tt)* } $($pattern:pat => $meaning:expr),*;)*) => {
        $(mod $name {
            use self::Command::*;
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) enum Command { $($variants)* }

            pub(super) fn read(bytes: &[u8]) -> Option<(Vec<u8>, Meaning)> {
                let command = postcard::from_bytes(bytes).ok()?;
                let encoded = postcard::to_stdvec(&command).ok()?;
                Some((encoded, match command { $($pattern => $meaning.into_iter().collect()),* }))
            }
        })*

        fn versions() -> Vec<Version> {
            vec![$(Version {
                name: stringify!($name),
                schema: Schema::of::<(), $name::Command, ()>(),
                read: $name::read,
            }),*]
        }
    };
}

fn add(amount: impl Into<i128>) -> (&'static str, i128) {
    ("add", amount.into())
}

fn take(amount: impl Into<i128>) -> (&'static str, i128) {
    ("take", amount.into())
}

#[derive(Serialize, Deserialize)]
struct Cents(u64);

versions! {
    first { Add(u32), Take(u32) } Add(n) => [add(n)], Take(n) => [take(n)];
    narrow { Add(u16), Take(u16) } Add(n) => [add(n)], Take(n) => [take(n)];
    byte { Add(u8), Take(u8) } Add(n) => [add(n)], Take(n) => [take(n)];
    signed { Add(i32), Take(u32) } Add(n) => [add(n)], Take(n) => [take(n)];
    wrapped { Add(Cents), Take { amount: u64 } } Add(n) => [add(n.0)], Take { amount } => [take(amount)];
    renamed { Deposit(u32), Take(u32) } Deposit(n) => [add(n)], Take(n) => [take(n)];
    swapped { Take(u32), Add(u32) } Add(n) => [add(n)], Take(n) => [take(n)];
    removed { Take(u32), Close } Take(n) => [take(n)], Close => [];
    shortened { Add(u32) } Add(n) => [add(n)];
    appended { Add(u32), Take(u32), Close } Add(n) => [add(n)], Take(n) => [take(n)], Close => [];
    inserted { Add(u32), Refund(u32), Take(u32) } Add(n) | Refund(n) => [add(n)], Take(n) => [take(n)];
    inserted_and_renamed { Add(u32), Refund(u32), Withdraw(u32), Close, Open }
        Add(n) | Refund(n) => [add(n)], Withdraw(n) => [take(n)], Close | Open => [];
    optional { Add(Option<u32>), Take(u32) } Add(n) => n.map(add), Take(n) => [take(n)];
    listed { Add(Vec<u32>), Take(u32) } Add(all) => all.into_iter().map(add), Take(n) => [take(n)];
    unique { Add(BTreeSet<u32>), Take(u32) } Add(all) => all.into_iter().map(add), Take(n) => [take(n)];
    mapped { Add(BTreeMap<u8, u32>), Take(u32) } Add(all) => all.into_values().map(add), Take(n) => [take(n)];
    paired { Add { more: u32, less: u32 }, Take(u32) } Add { more, less } => [add(more), take(less)], Take(n) => [take(n)];
    reordered { Add { less: u32, more: u32 }, Take(u32) } Add { more, less } => [add(more), take(less)], Take(n) => [take(n)];
}

/// A change that is accepted keeps the meaning of each command, or the reader knows that it fails.
#[test]
fn no_accepted_change_misreads_a_command() {
    let seed = aqueduct_testkit::in_seed_set(1);
    println!("seed {seed}");
    let (mut random, versions, mut compared) = (Random::new(seed), versions(), 0);
    let (state, commands) = (None, Some(0));
    for (old, new) in versions
        .iter()
        .flat_map(|old| versions.iter().map(move |new| (old, new)))
    {
        let stored = old.schema.encode().unwrap();
        if new
            .schema
            .adopt(Some(&stored), InUse { state, commands })
            .is_err()
        {
            continue;
        }
        for _ in 0..200 {
            let bytes = [(); 12].map(|()| [0, 1, 2, 3, 0x85, 0xff][random.below(6)]);
            let Some((encoded, meant)) = (old.read)(&bytes).and_then(|it| (old.read)(&it.0)) else {
                continue;
            };
            let (read, case) = (
                (new.read)(&encoded).map(|it| it.1),
                (old.name, new.name, &encoded),
            );
            assert_eq!(
                new.schema.may_read_command(0, &encoded),
                read.is_some(),
                "{case:?}"
            );
            compared += usize::from(read.is_some() && old.name != new.name);
            assert!(read.is_none_or(|it| it == meant), "{case:?}");
        }
    }
    assert!(compared > 500, "{compared}");
}
