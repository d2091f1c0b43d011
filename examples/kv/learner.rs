//! Adding a node to the cluster. The tests of the store use it too.

use std::error::Error;
use std::time::Duration;

use aqueduct_kv::{Consistency, KvClient};

/// Adds a node, and waits until it has all that there was then.
pub(crate) async fn add(client: &KvClient, id: u64, address: &str) -> Result<(), Box<dyn Error>> {
    // Before anything is changed. One that does not answer may be started later.
    entries(client, id, address).await?;
    client.add_learner(id, address).await?;
    let now = client.range("", None, Consistency::Linearizable);
    let wanted = now.await?.applied_index;
    let mut said = None;
    loop {
        let has = entries(client, id, address).await?;
        match has {
            Some(has) if has >= wanted => break,
            Some(has) if said != Some(has) => println!("node {id} has {has} of {wanted} entries"),
            Some(_) => {}
            None if said.is_none() => {
                println!("node {id} is added; it does not answer at {address} yet");
            }
            None => {}
        }
        said = has.or(Some(0));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    println!("node {id} has caught up; make it a voter with change-membership");
    Ok(())
}

/// How many entries the node there has, if it answers.
async fn entries(client: &KvClient, id: u64, address: &str) -> Result<Option<u64>, String> {
    match client.status(address).await {
        Ok(status) if status.id != id => {
            let there = status.id;
            Err(format!("{address} is node {there}, not node {id}"))
        }
        Ok(status) => Ok(Some(status.applied_index)),
        Err(_) => Ok(None),
    }
}
