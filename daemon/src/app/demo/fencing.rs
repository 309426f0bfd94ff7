//! A holder that is paused for too long, and the resource that rejects its write.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, FencingGuard, LockError, Session, SessionOptions, StaleToken, Token};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::contend::token;
use super::narration::since;
use super::{Narrator, Stage, StepError};

const LOCK: &str = "report/daily";
const TTL: Duration = Duration::from_secs(1);

/// The observations of the paused program after it continues.
struct Woken {
    /// Whether its lock was valid before the pause.
    was_valid: bool,
    /// Whether its lock was valid after the pause.
    is_valid: bool,
    /// The resource's answer to its write.
    written: Result<(), StaleToken>,
}

pub(super) async fn show(stage: &Stage, narrator: &mut Narrator) -> Result<(), StepError> {
    narrator.step("A paused holder wakes up too late, and is fenced off");
    // The resource protected by the lock: it remembers the largest token.
    let resource = Arc::new(FencingGuard::new());
    let (has, took) = oneshot::channel();
    let (wake, sleeping) = mpsc::channel::<()>();
    let program = {
        let (client, resource) = (stage.client.clone(), Arc::clone(&resource));
        tokio::task::spawn_blocking(move || paused_program(&client, &resource, has, &sleeping))
    };
    let old = took.await.map_err(|_| StepError::new("dave's program ended early"))??;
    let paused = Instant::now();
    narrator.fact(format_args!("dave acquires {LOCK} with a lease of 1 s"), token(old.0));
    narrator.say("dave checks that he holds the lock; then his whole program is paused");

    let erin = stage.session("erin", Duration::from_secs(15)).await?;
    let refused = erin.try_acquire(LOCK, &Acquire::exclusive()).await?;
    if refused.is_some() {
        return Err(StepError::new("erin got the lock while dave's lease ran"));
    }
    let held = erin.acquire(LOCK, &Acquire::exclusive()).await?;
    narrator.fact(
        format_args!(
            "dave's lease and the lock delay expire; erin gets the lock after {}",
            since(paused)
        ),
        token(held.token().0),
    );
    resource.check(held.token()).map_err(|stale| StepError::new(stale.to_string()))?;
    narrator.fact("erin writes to the resource", "accepted");
    drop(wake);
    let woken = program.await.map_err(|e| StepError::new(e.to_string()))??;
    narrator.fact("dave wakes up and tries to write to the resource", said(&woken.written));
    let fenced = woken.written.is_err_and(|s| s.token == old && s.largest == held.token());
    if !woken.was_valid || !fenced {
        return Err(StepError::new(
            "the resource accepted a write from a holder that had lost the lock",
        ));
    }
    narrator
        .fact("dave checks his lock again", if woken.is_valid { "good" } else { "he has lost it" });
    if woken.is_valid || erin.validate(LOCK, old).await?.is_some() {
        return Err(StepError::new("dave's token is still valid"));
    }
    held.release().await?;
    erin.close().await?;
    Ok(())
}

fn said(written: &Result<(), StaleToken>) -> String {
    match written {
        Ok(()) => "accepted".to_owned(),
        Err(stale) => format!("refused: {stale}"),
    }
}

/// A program with its own runtime, which does not run during the pause: no keep-alives and no
/// timers, like a suspended process.
fn paused_program(
    client: &Client,
    resource: &FencingGuard,
    has: oneshot::Sender<Result<Token, LockError>>,
    sleeping: &mpsc::Receiver<()>,
) -> Result<Woken, StepError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| StepError::new(error.to_string()))?;
    let got = runtime.block_on(async {
        // It needs its own client, because the connections belong to this runtime.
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
    let written = resource.check(guard.token());
    Ok(Woken { was_valid, is_valid: session.is_valid(), written })
}
