//! Demo step in which a lock holder is paused for too long, and the cache refuses its write.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use dsync::Client;
use dsync::cache::{CacheClient, CacheError};
use dsync::lock::{Acquire, LockError, Session, SessionOptions, Token};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::cluster::client_of;
use super::contend::token;
use super::narration::since;
use super::{Narrator, Stage, StepError};

const LOCK: &str = "report/daily";
/// The key in the cache that the lock protects.
const KEY: &str = "report";
const TTL: Duration = Duration::from_secs(1);

/// What the paused lock holder observes before and after its pause.
struct Woken {
    /// Whether the lock was valid before the pause.
    was_valid: bool,
    /// Whether the lock was valid after the pause.
    is_valid: bool,
    /// The result of the holder's cache write after the pause.
    written: Result<(), CacheError>,
}

pub(super) async fn run_fencing_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("A paused holder wakes up too late, and is fenced off");
    let node =
        stage.caches.nodes().pop().ok_or_else(|| StepError::new("there is no cache node"))?;
    let cache = CacheClient::new(&client_of(&node.1));
    let (has, took) = oneshot::channel();
    let (wake, sleeping) = mpsc::channel::<()>();
    let program = {
        let client = stage.client.clone();
        tokio::task::spawn_blocking(move || run_paused_holder(&client, &node.1, has, &sleeping))
    };
    let old = took.await.map_err(|_| StepError::new("dave's program ended early"))??;
    let paused = Instant::now();
    narrator.print_action_result(
        format_args!("dave acquires {LOCK} with a lease of 1 s"),
        token(old.0),
    );
    narrator.say("dave checks that he holds the lock; then his whole program is paused");

    let erin = stage.session("erin", Duration::from_secs(15)).await?;
    let refused = erin.try_acquire(LOCK, &Acquire::exclusive()).await?;
    if refused.is_some() {
        return Err(StepError::new("erin got the lock while dave's lease ran"));
    }
    let held = erin.acquire(LOCK, &Acquire::exclusive()).await?;
    narrator.print_action_result(
        format_args!(
            "dave's lease and the lock delay expire; erin gets the lock after {}",
            since(paused)
        ),
        token(held.token().0),
    );
    cache.clone().fenced(held.token()).set(KEY, "by erin").await?;
    narrator.print_action_result(
        format_args!("erin sets the key {KEY} in the cache, with her token"),
        "accepted",
    );
    drop(wake);
    let woken = program.await.map_err(|e| StepError::new(e.to_string()))??;
    narrator.print_action_result(
        "dave wakes up and sets it with his token",
        describe_write(&woken.written),
    );
    let is_refused = matches!(woken.written, Err(CacheError::StaleFence { .. }));
    let fenced = is_refused && cache.get(KEY).await?.as_bytes() == Some(b"by erin");
    if !woken.was_valid || !fenced {
        return Err(StepError::new(
            "the cache accepted a write from a holder that had lost the lock",
        ));
    }
    narrator.print_action_result(
        "dave checks his lock again",
        if woken.is_valid { "good" } else { "he has lost it" },
    );
    if woken.is_valid || erin.validate(LOCK, old).await?.is_some() {
        return Err(StepError::new("dave's token is still valid"));
    }
    held.release().await?;
    erin.close().await?;
    Ok(())
}

fn describe_write(written: &Result<(), CacheError>) -> String {
    match written {
        Ok(()) => "accepted".to_owned(),
        Err(stale) => format!("refused: {stale}"),
    }
}

/// Runs a lock holder on its own runtime, which is idle during the pause. As in a suspended
/// process, no keep-alives are sent and no timers fire.
fn run_paused_holder(
    client: &Client,
    cache_node: &str,
    has: oneshot::Sender<Result<Token, LockError>>,
    sleeping: &mpsc::Receiver<()>,
) -> Result<Woken, StepError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| StepError::new(error.to_string()))?;
    let got = runtime.block_on(async {
        // Create a separate client, because connections belong to the runtime that opened them.
        let client = Client::new(client.config().clone(), Arc::clone(client.net()));
        let session = Session::open(&client, SessionOptions::new("dave").ttl(TTL)).await?;
        let guard = session.acquire(LOCK, &Acquire::exclusive()).await?;
        Ok::<_, LockError>((session, guard))
    });
    let (session, guard) = match got {
        Ok(got) => got,
        Err(error) => {
            let broken = StepError::new(error.to_string());
            drop(has.send(Err(error)));
            return Err(broken);
        }
    };
    let was_valid = session.is_valid();
    drop(has.send(Ok(guard.token())));
    // The pause lasts until the other side closes the channel.
    while sleeping.recv().is_ok() {}
    let is_valid = session.is_valid();
    let written = runtime.block_on(async {
        let cache = CacheClient::new(&client_of(cache_node)).fenced(guard.token());
        cache.set(KEY, "by dave").await.map(drop)
    });
    Ok(Woken { was_valid, is_valid, written })
}
