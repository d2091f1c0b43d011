//! [`Checker`]: the thread that decodes forwarded commands before the leader proposes them.
//!
//! Decoding runs the application's code, which must not delay heartbeats. One thread serves all
//! requests, because a thread for each would cost more than the write itself.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::entry::Payload;
use super::error::RequestError;
use super::protocol::parse_proposal;
use crate::machine::Versions;

/// The most requests that wait for the thread. Further ones wait in their handlers.
const QUEUE_MAX: usize = 64;

type Checked = Result<Payload, RequestError>;

/// The thread ends when this is dropped.
pub(super) struct Checker(mpsc::Sender<(Bytes, oneshot::Sender<Checked>)>);

impl Checker {
    pub(super) fn start(versions: Versions) -> Self {
        let (checker, mut requests) = mpsc::channel(QUEUE_MAX);
        let checker = Checker(checker);
        tokio::task::spawn_blocking(move || {
            while let Some((body, caller)) = requests.blocking_recv() {
                let parse = AssertUnwindSafe(|| parse_proposal(&versions, &body));
                if let Ok(checked) = catch_unwind(parse) {
                    drop(caller.send(checked));
                }
            }
        });
        checker
    }

    /// Decodes the body of a proposal, and refuses one whose entry would stop this node.
    pub(super) async fn check(&self, body: Bytes) -> Checked {
        let (caller, checked) = oneshot::channel();
        // If this fails, so does the wait below.
        drop(self.0.send((body, caller)).await);
        let panicked = |_| RequestError::Invalid("decoding the command panicked".into());
        checked.await.map_err(panicked)?
    }
}

#[cfg(test)]
mod tests {
    use aqueduct_rpc::msg::Postcard;
    use serde::{Deserialize, Deserializer, Serialize};

    use super::*;
    use crate::StateMachine;
    use crate::node::entry::{Command, Operation};

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Divisor(#[serde(deserialize_with = "divide")] u8);

    fn divide<'de, D: Deserializer<'de>>(input: D) -> Result<u8, D::Error> {
        u8::deserialize(input).map(|it| 100 / it)
    }

    impl StateMachine for Divisor {
        const NAME: &str = "divisor";
        type Command = Divisor;
        type Response = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, _: u64, _: Divisor) {}

        fn query(&self, (): &()) {}
    }

    #[tokio::test]
    async fn panic_fails_only_its_request_even_behind_a_full_queue() {
        let checker = std::sync::Arc::new(Checker::start(Versions::of::<Divisor>()));
        let check = |divisor: u8| {
            let (checker, encoded) = (checker.clone(), vec![divisor].into());
            let command = Command {
                version: 0,
                key: None,
                encoded,
            };
            let body = Postcard
                .encode_unchecked(&Operation::Command(command))
                .unwrap();
            async move { (divisor, checker.check(body).await.is_ok()) }
        };
        let checks = tokio::task::JoinSet::from_iter((0..=255).map(check));
        for (divisor, is_accepted) in checks.join_all().await {
            assert_eq!(is_accepted, divisor != 0, "{divisor}");
        }
    }
}
