//! Blocks a connection on a pop, while watching for the client to disconnect.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;

use dsync_core::resp::blocking::{BlockingPop, KEYS_MAX};
use dsync_core::resp::reply::Failure;
use tokio::time::Instant;

use super::session::Session;
use super::wire::Wire;
use crate::roles::cache::Popped;

/// Runs a blocking pop outside of a transaction, and sends its reply. All earlier commands must have
/// been executed.
pub(super) async fn serve(
    wire: &mut Wire,
    session: &mut Session,
    pop: BlockingPop,
) -> io::Result<()> {
    if session.ends || (session.has_late_write && wire.gone.is_cancelled()) {
        // Only the writes of an abandoned pipeline are still passed to the cache.
        return Ok(());
    }
    wire.send().await?;
    wire.release_buffers(0);
    let Some(outcome) = wait(wire, session, pop).await? else {
        session.ends = true;
        return Ok(());
    };
    let version = session.client.version;
    let popped = match outcome {
        Ok(popped) => popped,
        // Close without a reply, as a Redis that stops does. Workers reconnect when their connection
        // ends, but Celery's exits on an error.
        Err(failure) if failure.is_outage() => {
            session.ends = true;
            return Ok(());
        }
        Err(failure) => return wire.reply(&failure.reply(), version).await,
    };
    wire.reply(&popped.reply, version).await?;
    wire.send().await?;
    if wire.gone.is_cancelled() {
        session.ends = true;
    } else {
        popped.confirm_delivery();
    }
    Ok(())
}

/// Runs the pop, and meanwhile sends the messages of a RESP3 client's subscriptions. Returns `None`
/// if the client has closed the connection.
async fn wait(
    wire: &mut Wire,
    session: &Session,
    pop: BlockingPop,
) -> io::Result<Option<Result<Popped, Failure>>> {
    let mut running = pin!(run(session, pop));
    loop {
        tokio::select! {
            biased;
            closed = wire.wait_for_client_close(Instant::now()) => return closed.map(|()| None),
            outcome = &mut running => return Ok(Some(outcome)),
            () = poll_fn(|cx| session.listener.poll_ready(cx)) => {}
        }
        session.send_messages(wire).await?;
    }
}

async fn run(session: &Session, pop: BlockingPop) -> Result<Popped, Failure> {
    let store = session.store()?;
    let name = pop.call.command().name;
    if pop.demand.keys.len() > KEYS_MAX {
        return Err(Failure::Refused(format!("'{name}' can block on at most {KEYS_MAX} keys")));
    }
    let Some(pops) = store.node.access.local_cache().blocking_pops() else {
        let addresses = store.member_addresses().await?.join(", ");
        return Err(Failure::Refused(format!(
            "'{name}' needs a node with the cache role: connect to one of {addresses}"
        )));
    };
    session.is_worker.store(true, Ordering::Relaxed);
    let rights = session.new_transaction([].into(), Vec::new()).rights;
    pops.run(pop, rights, &session.pipeline, &session.state.stop).await
}
