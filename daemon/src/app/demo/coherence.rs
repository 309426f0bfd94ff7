//! The cache: three nodes read a key from their own memory, and never get a stale value.

use std::time::Duration;

use dsync::cache::{CacheClient, Inspected, Read, Source};
use tokio::time::{Instant, sleep};

use super::cluster::client_of;
use super::narration::since;
use super::{Narrator, Stage, StepError};

const KEY: &str = "theme";
/// Time for a change that waits twice for the lease of a dead node.
const WAIT: Duration = Duration::from_secs(10);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Several nodes have copies of a key, and a change first revokes them.
pub(super) async fn show(stage: &Stage, narrator: &mut Narrator) -> Result<(), StepError> {
    narrator.step("Each node reads a key from its own memory, and the value is never stale");
    let nodes = clients(stage);
    let [first, second, third] = &nodes[..] else {
        return Err(StepError::new("expected three cache nodes"));
    };
    all_serve(&nodes).await?;
    let blue = first.set(KEY, "blue").await?;
    narrator.fact(
        format_args!("set {KEY}=blue at {}", blue.served_by),
        format_args!("version {}", blue.version),
    );
    for node in [second, third] {
        let fetched = node.get(KEY).await?;
        let begun = Instant::now();
        let again = node.get(KEY).await?;
        narrator.fact(
            format_args!("{} reads {} twice", fetched.served_by, text(&fetched)),
            format_args!(
                "{}, then {} in {}",
                name(fetched.source),
                name(again.source),
                since(begun)
            ),
        );
        if text(&again) != "blue" || !is_local(again.source) {
            return Err(StepError::new(format!(
                "the read returned a wrong value, or was not a local hit: {again:?}"
            )));
        }
    }
    let seen = first.inspect(KEY).await?;
    narrator.fact("nodes with a copy, according to the key's home", lines(&seen));
    let green = third.set(KEY, "green").await?;
    narrator.fact(
        format_args!("set {KEY}=green at {}: the copies are revoked first", green.served_by),
        format_args!("version {}", green.version),
    );
    for node in [first, second] {
        let read = node.get(KEY).await?;
        narrator.fact(format_args!("{} reads", read.served_by), text(&read));
        if text(&read) != "green" || read.version != green.version {
            return Err(StepError::new(format!("a stale value: {read:?}")));
        }
    }
    Ok(())
}

/// The home of the key is killed: the values survive, and a write only waits for its lease.
pub(super) async fn lose_home(stage: &mut Stage, narrator: &mut Narrator) -> Result<(), StepError> {
    narrator.step("The home of the key is killed");
    let nodes = clients(stage);
    let any = nodes.first().ok_or_else(|| StepError::new("there is no cache node"))?;
    let home = any.inspect(KEY).await?.home.ok_or_else(|| StepError::new("the key has no home"))?;
    let number = stage.caches.number(&home)?;
    stage.caches.kill(number).await?;
    narrator.say(format_args!("kill {home}, the home of {KEY}, without a shutdown"));
    let live = nodes.iter().enumerate().filter(|(at, _)| *at != number);
    let live: Vec<CacheClient> = live.map(|(_, node)| node.clone().timeout(WAIT)).collect();
    let [reader, writer] = &live[..] else {
        return Err(StepError::new("expected two cache nodes to be still running"));
    };
    let begun = Instant::now();
    let read = reader.get(KEY).await?;
    narrator.fact(format_args!("{} can still read {}", read.served_by, text(&read)), since(begun));
    let begun = Instant::now();
    let red = writer.set(KEY, "red").await?;
    narrator.fact(
        format_args!("{} sets red, after the leases of {home} have expired", red.served_by),
        since(begun),
    );
    let read = reader.get(KEY).await?;
    narrator.fact(format_args!("{} reads", read.served_by), text(&read));
    if text(&read) != "red" {
        return Err(StepError::new(format!("a stale value: {read:?}")));
    }
    stage.caches.start_node(number).await.map_err(|error| StepError::new(error.what.message))?;
    all_serve(&nodes).await?;
    let back =
        nodes.get(number).ok_or_else(|| StepError::new("the killed cache node did not restart"))?;
    let read = back.get(KEY).await?;
    narrator.fact(format_args!("{home} is back with an empty memory, and reads"), text(&read));
    if text(&read) != "red" {
        return Err(StepError::new(format!("a stale value: {read:?}")));
    }
    Ok(())
}

fn clients(stage: &Stage) -> Vec<CacheClient> {
    let nodes = stage.caches.nodes().into_iter();
    nodes.map(|(_, address)| CacheClient::new(&client_of(&address))).collect()
}

/// Waits until every node serves, in a view with all nodes.
async fn all_serve(nodes: &[CacheClient]) -> Result<(), StepError> {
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

fn lines(seen: &Inspected) -> String {
    let line = |(node, line): &(String, Result<dsync::cache::LineView, String>)| match line {
        Ok(line) => format!("{node} {}", line.state),
        Err(why) => format!("{node}: {why}"),
    };
    seen.lines.iter().map(line).collect::<Vec<_>>().join("  ")
}

fn is_local(source: Source) -> bool {
    matches!(source, Source::Shared | Source::Exclusive)
}

fn name(source: Source) -> &'static str {
    source.as_str()
}

fn text(read: &Read) -> String {
    String::from_utf8_lossy(read.as_bytes().unwrap_or_default()).into_owned()
}
