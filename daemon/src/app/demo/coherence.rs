//! Demo steps in which all cache nodes return the latest value, and keep serving when their leader
//! is killed.

use std::time::Duration;

use dsync::cache::{CacheClient, Read, Source};
use tokio::time::{Instant, sleep};

use super::cluster::client_of;
use super::narration::since;
use super::{Narrator, Stage, StepError};

const KEY: &str = "theme";
/// Timeout of a request that has to wait for an election.
const WAIT: Duration = Duration::from_secs(10);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sets a key at one node, and reads it at the others.
pub(super) async fn run_coherence_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("Every node serves every key, and the value is never stale");
    let nodes = clients(stage);
    let [first, second, third] = &nodes[..] else {
        return Err(StepError::new("expected three cache nodes"));
    };
    wait_until_all_serve(&nodes).await?;
    for (color, writer, readers) in
        [("blue", first, [second, third]), ("green", third, [first, second])]
    {
        let set = writer.set(KEY, color).await?;
        narrator.print_action_result(
            format_args!("set {KEY}={color} at {}", set.served_by),
            format_args!("version {}", set.version),
        );
        for node in readers {
            let read = node.get(KEY).await?;
            let place =
                if read.source == Source::Shared { "its own replica" } else { "the leader" };
            narrator.print_action_result(
                format_args!("{} reads from {place}", read.served_by),
                value_as_text(&read),
            );
            if value_as_text(&read) != color || read.version != set.version {
                return Err(StepError::new(format!("a stale value: {read:?}")));
            }
        }
    }
    Ok(())
}

/// Kills the cache leader. The values survive, reads continue until the read leases expire, and
/// writes wait for an election.
pub(super) async fn kill_cache_leader(
    stage: &mut Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("The leader of the cache is killed");
    let nodes = clients(stage);
    let leader = stage.caches.wait_for_leader().await?.node;
    let number = stage.caches.node_index(&leader)?;
    stage.caches.kill(number).await?;
    narrator.say(format_args!("kill {leader}, the leader, without a shutdown"));
    let live = nodes.iter().enumerate().filter(|(at, _)| *at != number);
    let live: Vec<CacheClient> = live.map(|(_, node)| node.clone().timeout(WAIT)).collect();
    let [reader, writer] = &live[..] else {
        return Err(StepError::new("expected two cache nodes to be still running"));
    };
    let begun = Instant::now();
    let read = reader.get(KEY).await?;
    let when = if read.source == Source::Shared { "under its lease" } else { "after the election" };
    narrator.print_action_result(
        format_args!("{} reads {} {when}", read.served_by, value_as_text(&read)),
        since(begun),
    );
    let begun = Instant::now();
    let red = writer.set(KEY, "red").await?;
    narrator.print_action_result(format_args!("{} sets red", red.served_by), since(begun));
    let read = reader.get(KEY).await?;
    narrator.print_action_result(format_args!("{} reads", read.served_by), value_as_text(&read));
    if value_as_text(&read) != "red" {
        return Err(StepError::new(format!("a stale value: {read:?}")));
    }
    stage.caches.start_node(number).await.map_err(|error| StepError::new(error.what.message))?;
    wait_until_all_serve(&nodes).await?;
    let back =
        nodes.get(number).ok_or_else(|| StepError::new("the killed cache node did not restart"))?;
    let read = back.get(KEY).await?;
    narrator.print_action_result(format_args!("{leader} is back, and reads"), value_as_text(&read));
    if value_as_text(&read) != "red" {
        return Err(StepError::new(format!("a stale value: {read:?}")));
    }
    Ok(())
}

fn clients(stage: &Stage) -> Vec<CacheClient> {
    let nodes = stage.caches.nodes().into_iter();
    nodes.map(|(_, address)| CacheClient::new(&client_of(&address))).collect()
}

/// Waits until every node serves, in a view with all nodes.
async fn wait_until_all_serve(nodes: &[CacheClient]) -> Result<(), StepError> {
    loop {
        let mut serving = 0;
        for node in nodes {
            let view = node.view().await?;
            serving += usize::from(view.serving && view.members.len() == nodes.len());
        }
        if serving == nodes.len() {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn value_as_text(read: &Read) -> String {
    String::from_utf8_lossy(read.as_bytes().unwrap_or_default()).into_owned()
}
