//! Runs a replica, or a node of the control plane, until it is interrupted.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use aqueduct_chain::internal::{Problem, Wait};
use aqueduct_chain::{ChainNode, Command, Loss, NodeConfig, NodeError, Store};
use aqueduct_kv::KvNode;
use aqueduct_raft::OpenError;
use aqueduct_raft::internal::create_directory;
use serde_json::json;

use super::cli::{CLUSTER, ControlArguments, NodeArguments};
use crate::allow::{AllowList, Role};
use crate::cluster::keys::read_all;
use crate::cluster::output::{Done, Output, with_causes};
use crate::cluster::problems::warn_of_problems;
use crate::cluster::timing::warn_of_long_paths;
use crate::signals;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A problem causes a warning after this many checks in a row. Shorter ones, such as waiting for
/// another replica to join, are normal.
const CHECKS_BEFORE_WARNING: u32 = 15;

/// The most keys that a warning names.
const KEYS_SHOWN_MAX: usize = 10;

const LEASE_LOST: &str = "this replica lost its lease, and will join again. If that repeats on a \
    long path, start it with --rtt or a longer --lease-ms";
const RECOVER: &str = "--recover";
const ACCEPT_LOSS: &str = "--accept-loss";

pub(crate) async fn control(arguments: ControlArguments, out: Output) -> Done {
    let ControlArguments {
        id,
        data,
        plane,
        timing,
        keys,
        replicas,
    } = arguments;
    let members: BTreeMap<u64, String> = (1..).zip(plane.control).collect();
    let listen = members.get(&id);
    let listen = listen.ok_or("--id is not a position in --control")?;
    let clients = AllowList::load(&[(Role::Client, &replicas), (Role::Reader, &keys.allow)])?;
    let readers = clients.keys(Role::Reader);
    let (endpoint, nodes) = keys.bind((id, listen), clients, out).await?;
    create_directory(&data)
        .map_err(|error| format!("cannot create {}: {error}", data.display()))?;
    let failed = |error| {
        let advice = match error {
            aqueduct_kv::NodeError::Log(OpenError::Corrupt { .. }) => format!(
                ". Move the directory away, run `kv replace-member {id}` on the control plane, \
                 and start this node again when that says it is added."
            ),
            _ => String::new(),
        };
        format!(
            "control node {id} in {}: {}{advice}",
            data.display(),
            with_causes(&error)
        )
    };
    let mut config = aqueduct_kv::NodeConfig::new(CLUSTER, id, &data);
    (config.access.nodes, config.access.readers) = (nodes, readers);
    config.profile = timing.profile();
    let (heartbeat, ids) = (
        config.profile.heartbeat,
        Vec::from_iter(members.keys().copied()),
    );
    let node = KvNode::start(endpoint, config).await.map_err(failed)?;
    let mut signals = signals::drain()?;
    out.announce(
        &format!("control node {id} listens at {listen}"),
        json!({ "id": id, "listen": listen }),
    );
    if id == 1 {
        node.initialize(members).await.map_err(failed)?;
    }
    tokio::select! {
        () = signals.wait() => Ok(node.shutdown().await.map_err(failed)?),
        error = node.stopped() => Err(failed(error).into()),
        never = warn_of_problems(&node, out) => match never {},
        never = warn_of_long_paths(&node, &ids, heartbeat, out) => match never {},
    }
}

pub(crate) async fn replica(arguments: NodeArguments, out: Output) -> Done {
    let NodeArguments {
        id, chain, data, ..
    } = arguments;
    if arguments.keys.key.is_some() && arguments.peer.is_empty() {
        return Err("--key needs --peer, with the control nodes' public keys".into());
    }
    let clients = AllowList::load(&[(Role::Client, &arguments.keys.allow)])?;
    let (endpoint, replica_keys) = arguments
        .keys
        .bind((id, &arguments.listen), clients, out)
        .await?;
    let (listen, name) = (endpoint.local_addr()?, chain.name.clone());
    let mut config = NodeConfig::new(CLUSTER, chain.plane.control, chain.name, id, data);
    config.replica_keys = replica_keys;
    config.control_transport =
        crate::keys::config(arguments.keys.key.as_ref(), read_all(&arguments.peer)?)?;
    config.lease = arguments
        .lease_ms
        .map_or(arguments.timing.lease(), Duration::from_millis);
    config.advertise = arguments.advertise;
    config.recover = named_loss(RECOVER, arguments.recover, out);
    config.accept_loss = named_loss(ACCEPT_LOSS, arguments.accept_loss, out);
    if listen.ip().is_unspecified() && config.advertise.is_none() {
        return Err(format!("others cannot reach {listen}; add --advertise HOST:PORT").into());
    }
    let node = ChainNode::start(endpoint, config).await.map_err(explain)?;
    let mut signals = signals::drain()?;
    out.announce(
        &format!("replica {id} listens at {listen}"),
        json!({ "id": id, "listen": listen }),
    );
    tokio::select! {
        () = signals.wait() => {}
        _ = node.stopped() => {}
        never = print_changes(&node, out) => match never {},
    }
    let (epoch, last) = (node.data_epoch(), node.status().last);
    let position = format!("This replica's data is from epoch {epoch} and ends at write {last}.");
    let recovery = node.loss_to_recover().map(recovery_advice);
    let is_earlier = matches!(node.problem(), Some((Problem::EarlierChain, _)));
    match node.shutdown().await {
        Err(error @ NodeError::Unregistered) => Err(format!(
            "{error}. {position} Check --control. If the control plane has lost its data, {}.",
            recovery.unwrap_or_default()
        ))?,
        Err(NodeError::WrongDirectory { path, why }) if is_earlier => Err(format!(
            "cannot use {}: {why}. {position} Check --control. To return to this data, stop \
                 the new chain's members, run `kv delete chain/{name}/config` on the control \
                 plane, and start this replica again, which then prints how to recover. To join \
                 the new chain instead, give --data a new directory.",
            path.display(),
        ))?,
        result => Ok(result.map_err(explain)?),
    }
}

/// Returns the value of a flag that accepts a loss, and warns if it has none.
fn named_loss(flag: &str, given: Option<Option<Loss>>, out: Output) -> Option<Loss> {
    if given == Some(None) {
        out.warn(&format!(
            "{flag} has no effect without a value. If this replica needs the flag, it will print \
             the whole command"
        ));
    }
    given.flatten()
}

fn recovery_advice(loss: Loss) -> String {
    format!(
        "start the replicas that have data, and compare what each prints. If this one has the \
         highest epoch and, among equals, the highest write, run `{}`. The writes that it lacks \
         are then lost",
        command_with(RECOVER, loss)
    )
}

async fn print_changes(node: &ChainNode<Store>, out: Output) -> Infallible {
    let (mut role, mut warned, mut checks) = (node.status().role, None, 0);
    let mut set_aside = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = node.status();
        if role.is_member() && !status.role.is_member() {
            out.warn(&match &status.problem {
                Some(problem) => format!("this replica has left the chain: {problem}"),
                None => LEASE_LOST.to_owned(),
            });
        }
        if let Some(path) = node
            .last_set_aside()
            .filter(|it| Some(it) != set_aside.as_ref())
        {
            out.warn(&describe_set_aside(&path, &node.last_set_aside_commands()));
            set_aside = Some(path);
        }
        if std::mem::replace(&mut role, status.role) != role {
            let (id, epoch) = (status.id, status.epoch);
            let object = json!({ "id": id, "role": role.to_string(), "epoch": epoch });
            out.announce(&format!("replica {id}: {role}, epoch {epoch}"), object);
        }
        let Some((kind, problem)) = node.problem() else {
            (warned, checks) = (None, 0);
            continue;
        };
        checks = CHECKS_BEFORE_WARNING.min(checks + 1);
        let loss = node.loss_to_recover();
        let is_lost = kind == Problem::Wait(Wait::DataLost);
        if checks == CHECKS_BEFORE_WARNING && warned.replace((kind, loss)) != warned {
            out.warn(&match loss {
                Some(loss) => format!(
                    "{problem}. If no member can return with its current directory, {}",
                    recovery_advice(loss)
                ),
                None if is_lost => format!(
                    "{problem}. If that directory cannot be restored, start the replicas that \
                     have data, which then print how to recover"
                ),
                None => problem,
            });
        }
    }
}

fn describe_set_aside(path: &Path, commands: &[Command]) -> String {
    let (shown, count) = (path.display(), commands.len());
    if path.is_dir() {
        return format!(
            "data that the chain may lack is now in {shown}; CHAIN.md says how to read it"
        );
    }
    let keys = commands.iter().take(KEYS_SHOWN_MAX);
    let mut keys = Vec::from_iter(keys.map(|it| format!("'{}'", String::from_utf8_lossy(&it.key))));
    keys.extend((count > KEYS_SHOWN_MAX).then(|| "and more".to_owned()));
    let writes = match count {
        0 => return format!("uncommitted writes that change no key are now in {shown}"),
        1 => "1 write".to_owned(),
        _ => format!("{count} writes"),
    };
    format!(
        "set aside {writes} that the chain may lack in {shown}. This replica had not recorded \
         them as committed, as is usual after a crash. Keys: {}",
        keys.join(", ")
    )
}

fn explain(error: NodeError) -> String {
    let advice = match error {
        NodeError::Damaged { .. } => {
            "Move the directory away and start again; the replica will copy the data from the \
             others. If it was the last member, they print how to recover"
        }
        NodeError::WrongDirectory { .. } => {
            "Check that --id, --chain and --data belong together. A new replica needs a directory \
             of its own"
        }
        NodeError::Conflict(conflict) => {
            return format!(
                "{error}. To keep this replica's writes, stop the chain's members and start this \
                 replica again, which then prints how to recover. To keep the chain's, and move \
                 this replica's data aside, run `{}`.",
                command_with(ACCEPT_LOSS, conflict.loss())
            );
        }
        _ => return error.to_string(),
    };
    format!("{error}. {advice}.")
}

/// Returns this process's command line for a shell, with `flag` as its only recovery flag.
fn command_with(flag: &str, loss: Loss) -> String {
    replace_flag(std::env::args_os(), &format!("{flag}={loss}"))
}

fn replace_flag(words: impl Iterator<Item = OsString>, flag: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:,=".contains(it);
    let is_flag = |it: &str| matches!(it.split('=').next(), Some(RECOVER | ACCEPT_LOSS));
    let words = words.filter(|it| !it.to_str().is_some_and(is_flag));
    let words = words.map(|word| match word.to_string_lossy() {
        word if !word.is_empty() && word.chars().all(is_plain) => word.into_owned(),
        word => format!("'{}'", word.replace('\'', "'\"'\"'")),
    });
    Vec::from_iter(words.chain([flag.to_owned()])).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_has_one_recovery_flag() {
        let words = ["chain", "--accept-loss", "a b", "--recover=1"].map(OsString::from);
        let command = replace_flag(words.into_iter(), "--recover=2");
        assert_eq!(command, "chain 'a b' --recover=2");
    }
}
