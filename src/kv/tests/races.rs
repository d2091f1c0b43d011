//! Tests many clients that race for one key, with reordered and duplicated commands (scenarios K2
//! and K3 in tests/README.md).

use aqueduct_testkit::random::Random;
use aqueduct_testkit::{in_seed_set, tier};

use super::*;

/// Assigns the commands to clients 1, 2 and so on, and shuffles one to three copies of each.
fn shuffled(random: &mut Random, commands: impl Iterator<Item = Cmd>) -> Vec<Request> {
    let mut requests = Vec::new();
    for (client, cmd) in (1..).zip(commands) {
        let request = Request {
            client,
            seq: 1,
            ack_below: 1,
            cmd,
        };
        requests.extend(std::iter::repeat_n(request, 1 + random.below(3)));
    }
    for at in (1..requests.len()).rev() {
        requests.swap(at, random.below(at + 1));
    }
    requests
}

fn value(client: u128) -> Bytes {
    format!("client {client}").into()
}

#[test]
fn k2_exactly_one_concurrent_cas_succeeds() {
    for seed in (0..tier(20, 200)).map(in_seed_set) {
        let mut random = Random::new(seed);
        let mut log = Log::new();
        log.answer(put("a", "before"));
        let before = log.at.index;
        for client in 1..=100 {
            log.run_bare(Cmd::SessionOpen { client });
        }
        let expect = [Expect::Rev(before), Expect::Value("before".into())][random.below(2)].clone();
        let swap = |client| Cmd::Cas {
            key: "a".into(),
            expect: expect.clone(),
            value: Some(value(client)),
            lease: None,
        };
        let mut winners = std::collections::BTreeSet::new();
        for request in shuffled(&mut random, (1..=100).map(swap)) {
            match log.request(&request).answer {
                Answer::Written { .. } => {
                    winners.insert(request.client);
                }
                Answer::NotExpected {
                    current: Some(current),
                } => {
                    let winner = winners
                        .first()
                        .copied()
                        .expect("a failed swap follows the winner");
                    assert_eq!(current.value, value(winner), "seed {seed}");
                }
                other => panic!("seed {seed}: {other:?}"),
            }
        }
        assert_eq!(winners.len(), 1, "seed {seed}");
        assert_eq!(
            log.value(b"a"),
            winners.first().copied().map(value),
            "seed {seed}"
        );
    }
}

/// The specification of a write-once register: the first value stays, and writing another fails.
#[derive(Default)]
struct WriteOnceRegister(Option<Bytes>);

impl WriteOnceRegister {
    fn write(&mut self, value: Bytes) -> Result<(), Bytes> {
        match &self.0 {
            Some(first) if *first != value => Err(first.clone()),
            _ => {
                self.0 = Some(value);
                Ok(())
            }
        }
    }

    fn read(&self) -> Option<Bytes> {
        self.0.clone()
    }
}

#[test]
fn k3_write_once_key_matches_reference_register() {
    for seed in (0..tier(30, 300)).map(in_seed_set) {
        let mut random = Random::new(seed);
        let mut log = Log::new();
        let mut spec = WriteOnceRegister::default();
        for client in 1..=20 {
            log.run_bare(Cmd::SessionOpen { client });
        }
        let values: Vec<Bytes> = (0..20)
            .map(|_| value(u128::try_from(random.below(4)).expect("small")))
            .collect();
        let writes = values.iter().map(|value| Cmd::WriteOnce {
            key: "r".into(),
            value: value.clone(),
        });
        for request in shuffled(&mut random, writes) {
            let Cmd::WriteOnce { value, .. } = &request.cmd else {
                unreachable!()
            };
            let ours = match log.request(&request).answer {
                Answer::Written { .. } => Ok(()),
                Answer::Already(first) if first.value == *value => Ok(()),
                Answer::Already(first) => Err(first.value),
                other => panic!("seed {seed}: {other:?}"),
            };
            assert_eq!(ours, spec.write(value.clone()), "seed {seed}");
            assert_eq!(log.value(b"r"), spec.read(), "seed {seed}");
            // Other kinds of writes in between must change nothing.
            log.answer(
                [put("r", "x"), delete("r"), cas("r", Expect::Exists, None)][random.below(3)]
                    .clone(),
            );
        }
    }
}
