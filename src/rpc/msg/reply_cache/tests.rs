use std::collections::BTreeSet;

use aqueduct_testkit::random::Random;

use super::*;
use crate::msg::ext::Ext;
use crate::msg::hello::Hello;
use crate::msg::slots::Slots;

fn cache(bytes: usize, closed: usize) -> ReplyCache {
    let config = AtMostOnceConfig::default().with_response_bytes(bytes);
    ReplyCache::new(config.with_closed_connections(closed))
}

fn connect(cache: &ReplyCache) -> Arc<Registration> {
    cache.register(Owner::default()).unwrap()
}

fn key(connection: &Registration, slot: u8, seq: u64) -> IdemKey {
    IdemKey {
        client: connection.id().client(slot),
        seq,
        ack_below: seq,
    }
}

fn admit(connection: &Registration, key: IdemKey, method: u16) -> Admission {
    let request = Request {
        id: 1,
        method,
        ext: Ext {
            idem: Some(key),
            ..Ext::default()
        },
        body: Bytes::new(),
        more: false,
    };
    Registration::admit(Some(connection), &request)
}

#[track_caller]
fn begin(connection: &Registration, key: IdemKey) -> Execution {
    match admit(connection, key, 1) {
        Admission::Execute(execution) => execution.unwrap(),
        Admission::Replay(result) => panic!("not executed: {result:?}"),
    }
}

#[track_caller]
fn execute(connection: &Registration, key: IdemKey, len: usize) {
    begin(connection, key).finish(Ok(&vec![7; len].into()));
}

/// Returns the length of the replayed response, or the error code.
#[track_caller]
fn replay(connection: &Registration, key: IdemKey) -> Result<usize, u16> {
    let Admission::Replay(result) = admit(connection, key, 1) else {
        panic!("executed again");
    };
    assert!(result.as_ref().err().is_none_or(Status::maybe_executed));
    result.map(|body| body.len()).map_err(|status| status.code)
}

#[test]
fn retried_call_executes_only_if_first_attempt_was_refused() {
    let connection = connect(&cache(400, 1));
    let key = |seq| key(&connection, 0, seq);
    begin(&connection, key(1)).finish(Err(&Status::refused(300, "later")));
    let running = begin(&connection, key(1));
    assert_eq!(replay(&connection, key(1)), Err(code::IN_PROGRESS));
    running.finish(Err(&Status::new(301, "failed")));
    assert_eq!(replay(&connection, key(1)), Err(301));
    drop(begin(&connection, key(2)));
    assert_eq!(replay(&connection, key(2)), Err(code::SESSION_EXPIRED));
    assert_eq!(replay(&connection, key(1)), Err(code::STALE));
}

#[test]
fn response_is_not_replayed_for_another_call() {
    let connection = connect(&cache(400, 1));
    let abandoned = begin(&connection, key(&connection, 0, 1));
    let next = key(&connection, 0, 2);
    execute(&connection, next, 2);
    abandoned.finish(Ok(&"1".into()));
    assert_eq!(replay(&connection, next), Ok(2));
    assert!(matches!(
        admit(&connection, next, 2),
        Admission::Replay(Err(_))
    ));
}

#[test]
fn one_connection_cannot_evict_anothers_cached_responses() {
    let cache = cache(400, 1);
    let (modest, greedy) = (connect(&cache), connect(&cache));
    execute(&modest, key(&modest, 0, 1), 10);
    for slot in 0..=255 {
        execute(&greedy, key(&greedy, slot, 1), 50);
    }
    execute(&greedy, key(&greedy, 0, 2), 101);
    assert_eq!(replay(&modest, key(&modest, 0, 1)), Ok(10));
    assert_eq!(replay(&greedy, key(&greedy, 254, 1)), Ok(50));
    for evicted in [key(&greedy, 253, 1), key(&greedy, 0, 2)] {
        assert_eq!(replay(&greedy, evicted), Err(code::SESSION_EXPIRED));
    }
}

#[test]
fn connections_without_calls_do_not_evict_cached_responses() {
    let cache = cache(400, 2);
    let first = connect(&cache);
    let key = key(&first, 0, 1);
    execute(&first, key, 10);
    drop(first);
    (0..100).for_each(|_| drop(connect(&cache)));
    assert_eq!(replay(&connect(&cache), key), Ok(10));
}

#[test]
fn idempotency_key_slots_are_bounded_and_reused() {
    let slots = Slots::new(SessionId::split(1 << 8).0);
    let mut taken: Vec<_> = std::iter::from_fn(|| slots.acquire()).take(999).collect();
    assert_eq!(taken.len(), 256);
    let freed = taken.remove(9).key();
    let reused = slots.acquire().unwrap().key();
    assert_eq!((reused.client, reused.seq), (freed.client, freed.seq + 1));
}

#[test]
fn hello_decodes_with_absent_or_unknown_at_most_once_extension() {
    let (hello, session) = (Hello::default(), SessionId::split(0xab00).0);
    let (plain, offer) = (hello.encode(), hello.encode_with(Some(session)));
    assert_eq!(
        offer,
        [&plain[..], b"AMO\x01", &[0; 14], &[0xab, 0]].concat()
    );
    assert_eq!(hello.encode_with(None), plain);
    assert_eq!(
        Hello::decode_with(offer.clone()),
        Some((hello.clone(), Some(session)))
    );
    let mut later = offer.to_vec();
    later[plain.len() + 3] = 2;
    let truncated = (plain.len()..offer.len()).map(|len| offer.slice(..len));
    for bytes in truncated.chain([later.into()]) {
        assert_eq!(Hello::decode_with(bytes), Some((hello.clone(), None)));
    }
}

#[test]
fn random_calls_execute_once_in_bounded_memory() {
    const OPEN: usize = 6;
    let (cache, mut random) = (cache(1_000, 3), Random::new(1));
    let mut open: Vec<_> = (0..OPEN).map(|_| connect(&cache)).collect();
    let response = |key: &IdemKey| Bytes::from(format!("{key:?}").repeat(key.seq as usize % 4));
    let (mut sent, mut running, mut executed) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut replays = 0;
    for step in 1..20_000 {
        let at = random.below(OPEN);
        match random.below(20) {
            0 => open[at] = connect(&cache),
            1..6 => sent.push(key(&open[at], random.next().to_le_bytes()[0] % 4, step)),
            6..12 if !running.is_empty() => {
                let execution: Execution = running.swap_remove(random.below(running.len()));
                let body = response(&execution.key);
                execution.finish(Ok(&body));
            }
            _ if !sent.is_empty() => {
                let key = sent[sent.len() - 1 - random.below(sent.len().min(40))];
                match admit(&open[at], key, 1) {
                    Admission::Execute(execution) => {
                        assert!(executed.insert(key), "{key:?} was executed twice");
                        running.extend(execution);
                    }
                    Admission::Replay(Ok(body)) => {
                        assert_eq!(body, response(&key));
                        replays += 1;
                    }
                    Admission::Replay(Err(status)) => assert!(status.maybe_executed()),
                }
            }
            _ => {}
        }
        let table = cache.lock();
        let records = table.sessions.values().flat_map(|it| it.slots.values());
        let sizes: Vec<_> = records
            .map(|it| it.state.bytes())
            .filter(|it| *it > 0)
            .collect();
        assert_eq!(
            (sizes.iter().sum(), sizes.len()),
            (table.bytes, table.stored.len())
        );
        assert!(table.bytes <= 1_000 && table.sessions.len() <= OPEN + 3);
    }
    assert!(executed.len() > 1_000 && replays > 500, "{replays} replays");
}
