//! Tells an operator how to fix a node that cannot run.

use aqueduct::msg::{Codec, Postcard};
use aqueduct_kv::{NodeError, StoreError};
use aqueduct_raft::{OpenError, RefusalCause};

use super::cli::Directory;
use crate::cluster::output::with_causes;

/// Returns a message with the cause of `error` and the commands that fix it.
pub(crate) fn explain(error: &NodeError, directory: &Directory) -> String {
    let (id, data) = (directory.id, directory.data.display());
    let replace = format!(
        "move {data} away, run `kv replace-member {id}`, and start this node again when that \
         says it is added. Keep the old directory until then. If a majority has lost its data, \
         see `kv recover --help`"
    );
    let right_one_or_replace =
        format!("Start it with its current directory if that still exists. Otherwise {replace}");
    let keep = format!(
        "Keep {data}: it may hold the only copy of some writes. To continue from its data, stop \
         all nodes, and run `kv recover --id {id} --data {data}`"
    );
    let advice = match error {
        NodeError::Refused(refusal) => match refusal.cause {
            RefusalCause::Refounded => format!(
                "Node {} has the original data. To continue from that, stop all nodes, and run `kv recover` on its directory. {keep}",
                refusal.peer
            ),
            RefusalCause::Contradicted => format!(
                "Give every node the same --join, and start this one again. \
                 If node {} has created the cluster by then, check its members with `kv status`",
                refusal.peer
            ),
            RefusalCause::Replaced => format!(
                "If node {id} runs elsewhere now, leave this one stopped. {right_one_or_replace}"
            ),
            RefusalCause::Superseded | RefusalCause::RestoredTwice => format!(
                "{keep}. To join the new cluster instead, move {data} away and start this node again without --join. \
                 If this node is not a member there, add it with `kv add-learner {id} ADDRESS`"
            ),
            RefusalCause::OriginalIsRunning => format!(
                "To use restored data, stop the original cluster and repeat the restore or recovery. To rejoin the original instead, {replace}"
            ),
            RefusalCause::Foreign => format!(
                "{keep}. To join the running cluster instead, start this node with the directory that belongs to that. \
                 If there is none, {replace}"
            ),
            RefusalCause::Diverged => format!("{keep}. To rejoin without them, {replace}"),
            _ => right_one_or_replace,
        },
        NodeError::Log(OpenError::WrongNode { got, .. }) => {
            let owner = Postcard.decode::<u64>(got);
            let owner = owner.map_or("another node".to_owned(), |id| format!("node {id}"));
            return format!(
                "{data} belongs to {owner}, not to node {id}. Check that --id and --data belong together."
            );
        }
        NodeError::Log(OpenError::WrongCluster { .. }) | NodeError::Store(StoreError::Foreign) => {
            format!("Check that --id and --data belong together. {right_one_or_replace}")
        }
        NodeError::Log(OpenError::Corrupt { .. })
        | NodeError::Gap { .. }
        | NodeError::Mismatched => right_one_or_replace,
        NodeError::Log(OpenError::InUse) => "Another node is using this directory".to_owned(),
        _ => return format!("node {id} in {data}: {}", with_causes(error)),
    };
    format!("node {id} in {data}: {}. {advice}.", with_causes(error))
}
