//! Commands that back up, restore and recover a cluster.

use aqueduct_kv::{
    NodeConfig, NodeError, RecoverOptions, RestoreError, Restored, recover_with, restore,
};
use aqueduct_raft::OpenError;
use serde_json::json;

use super::cli::{CLUSTER, Directory, Recovery, format_members, parse_members};
use crate::cluster::escape::one_line;
use crate::cluster::output::{Done, Output};

pub(crate) async fn run(command: Recovery, out: Output) -> Done {
    let config = |directory: &Directory| NodeConfig::new(CLUSTER, directory.id, &directory.data);
    match command {
        Recovery::Backup {
            file,
            freshness,
            nodes,
        } => super::backup::run(nodes.without_session()?, &file, freshness.into(), out).await,
        Recovery::Restore {
            file,
            directory,
            join,
        } => {
            let restored = restore(&file, &config(&directory), parse_members(&join)?).await?;
            report(&restored, directory.id, out)
        }
        Recovery::Recover {
            directory,
            join,
            lost,
            keys,
        } => {
            let mut options = RecoverOptions::default();
            (options.transport, options.lost) = (keys.config()?, lost);
            let members = Some(parse_members(&join)?).filter(|members| !members.is_empty());
            match recover_with(&config(&directory), members, &options).await {
                Err(RestoreError::Node(NodeError::Log(OpenError::InUse))) => {
                    Err(format!("node {} is running; stop it first", directory.id).into())
                }
                Err(error @ RestoreError::Unchecked { id, .. }) => Err(format!(
                    "{error}. Nothing was changed. If the cluster has keys, give --key and --peer. \
                     If that node is lost for good, add --lost {id}"
                )
                .into()),
                recovered => report(&recovered?, directory.id, out),
            }
        }
    }
}

fn report(restored: &Restored, id: u64, out: Output) -> Done {
    let Restored {
        source_revision,
        revision,
        records,
        members,
        ..
    } = restored;
    for id in &restored.not_compared {
        out.warn(&format!(
            "node {id} did not answer, so its data was not compared. Keep any that is left"
        ));
    }
    let join = format_members(members);
    let others = match members.len() {
        1 => "add members with `kv add-learner`",
        _ => "the other members with empty directories and without --join",
    };
    let plural = if *records == 1 { "" } else { "s" };
    let text = format!(
        "node {id} now holds a new cluster with the {records} record{plural} of revision {source_revision}, and continues at revision {revision}\n\
         its members are {}\n\
         start node {id} first, then {others}",
        one_line(join.as_bytes())
    );
    out.print_escaped(&text, json!({ "source_revision": source_revision, "revision": revision, "records": records, "join": join }))
}
