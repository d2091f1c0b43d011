//! Warns of what the operator of a store or a control plane must repair.

use std::convert::Infallible;
use std::time::Duration;

use aqueduct_kv::KvNode;
use aqueduct_kv::internal::gave_way;

use super::output::Output;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Warns of each peer that `node` refuses, and of its own problems, such as a disk that hangs
/// or has cost it the leadership.
pub(crate) async fn warn_of_problems(node: &KvNode, out: Output) -> Infallible {
    let problems = || {
        let report = node.report();
        let problems = report.problems.iter();
        Vec::from_iter(problems.filter_map(|it| match it.id == report.status.id {
            true => Some(format!("this node has a problem: {}", it.text)),
            false => (it.is_refused).then(|| format!("node {} is {}", it.id, it.text)),
        }))
    };
    tokio::select! {
        never = warn_once(problems, out) => never,
        never = warn_of_giving_way(node, out) => never,
    }
}

/// The disk may answer between two checks of the problems, so this waits for the event.
async fn warn_of_giving_way(node: &KvNode, out: Output) -> Infallible {
    let mut warnings = gave_way(node);
    while warnings.changed().await.is_ok() {
        let warning = warnings.borrow_and_update().clone();
        out.warn(&warning);
    }
    std::future::pending().await
}

/// Prints each warning that `check` returns, when it appears.
pub(crate) async fn warn_once(mut check: impl FnMut() -> Vec<String>, out: Output) -> Infallible {
    let mut said = Vec::new();
    loop {
        let warnings = check();
        for warning in warnings.iter().filter(|it| !said.contains(*it)) {
            out.warn(warning);
        }
        said = warnings;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
