//! Takes jobs on a lease, and says what became of them.

use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest, RequestHeader};
use dsync::documents::queue as document;
use dsync_core::name::Name;
use dsync_core::queue::{Command, DEFAULT_LEASE_MS, Outcome, Receipt, Settled};
use dsync_core::{Code, Effect};
use serde_json::json;
use tokio::time::Instant;

use super::{Done, change, change_within, refused};
use crate::gateways::http::context::{Asked, Node, PATIENCE, WAIT_MAX};
use crate::gateways::http::parameters::{Kind, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::rollback::Undo;

/// After this time a pop whose caller is gone has been answered.
const OVERTAKEN: Duration = Duration::from_secs(1);

/// Parameters of `pop`.
pub(super) const POP: Takes = &[
    ("max", Kind::Number),
    ("wait", Kind::Duration),
    ("lease", Kind::Duration),
    ("ack", Kind::Flag),
    ("owner", Kind::Text),
];
/// Parameters of `nack`.
pub(super) const NACK: Takes =
    &[("receipt", Kind::Texts), ("delay", Kind::Duration), ("error", Kind::Text)];
/// Parameters of `reject`.
pub(super) const REJECT: Takes = &[("receipt", Kind::Texts), ("error", Kind::Text)];
/// Parameters of `extend`.
pub(super) const EXTEND: Takes = &[("receipt", Kind::Texts), ("lease", Kind::Duration)];

/// Takes jobs, or none if there is none within the wait.
pub(super) async fn pop(mut asked: Asked) -> Result<Reply> {
    let (queue, given) = (asked.name_of("queue")?, &asked.parameters);
    let wait = given.duration("wait")?.unwrap_or_default();
    if wait > WAIT_MAX {
        return Err(Problem::usage("wait is at most 20s").hint("ask again to wait longer"));
    }
    let ack = given.flag("ack")?;
    if ack && given.text("field")?.is_some_and(|field| field != "items") {
        return Err(Problem::usage(
            "with ack, field can only be items: nobody would have the jobs",
        ));
    }
    let consumer = match given.name("owner")? {
        Some(owner) => owner,
        None => Name::parse("owner", &asked.caller())?,
    };
    let lease = given.duration("lease")?.unwrap_or(Duration::from_millis(DEFAULT_LEASE_MS));
    let command = Command::Pop {
        request: asked.id,
        max: given.number("max")?.unwrap_or(1),
        lease_ms: millis(lease),
        ack,
        consumer,
    };
    let _place = asked.wait(wait)?;
    let mut undo = (!ack && !asked.named)
        .then(|| Undo::by(give_back(asked.node.clone(), queue.clone(), asked.id)));
    let done = change_within(&asked, &queue, command, wait, None).await;
    let took_none = match &done {
        Ok(Done { outcome: Outcome::Popped(popped), .. }) => popped.jobs.is_empty(),
        Ok(_) => true,
        Err(problem) => problem.fault.effect == Effect::None,
    };
    if took_none && let Some(undo) = undo.take() {
        undo.heard();
    }
    let done = done?;
    let Outcome::Popped(popped) = &done.outcome else { return Err(refused(&done)) };
    let more = json!({"next_ms": popped.next_ms, "paused": popped.paused});
    let document = document::popped(&queue, &popped.jobs).and(more);
    Ok(Reply::of(document, done.by).unless_heard(undo))
}

/// Returns the jobs of a pop whose answer did not arrive.
async fn give_back(node: Node, queue: Name, request: u128) {
    let (head, until) =
        (RequestHeader { request_id: request, hops: 0, target: None }, Instant::now() + PATIENCE);
    let command = Command::GiveBack { request };
    let request = QueueRequest::Do { queue, command, wait_ms: 0, durability: None };
    for pause in [Duration::ZERO, OVERTAKEN] {
        tokio::time::sleep(pause).await;
        match node.ask(request.clone(), &head, until).await {
            // The pop may still have been on its way.
            Ok(said)
                if matches!(said.reply, QueueReply::Outcome { outcome: Outcome::Moved(0), .. }) => {
            }
            Ok(_) => return,
            Err(problem) => {
                tracing::debug!("jobs that nobody received were not returned: {}", problem.fault);
            }
        }
    }
}

/// They are done.
pub(super) async fn ack(asked: Asked) -> Result<Reply> {
    settle(&asked, "ack", |receipts| Command::Ack { receipts }).await
}

/// They failed, and are tried again later.
pub(super) async fn nack(asked: Asked) -> Result<Reply> {
    let delay_ms = asked.parameters.duration("delay")?.map(millis);
    let error = asked.parameters.text("error")?.unwrap_or_default();
    settle(&asked, "nack", |receipts| Command::Nack { receipts, delay_ms, error }).await
}

/// They failed for good.
pub(super) async fn reject(asked: Asked) -> Result<Reply> {
    let error = asked.parameters.text("error")?.unwrap_or_default();
    settle(&asked, "reject", |receipts| Command::Reject { receipts, error }).await
}

/// They go back to the queue, as if they had not been taken.
pub(super) async fn release(asked: Asked) -> Result<Reply> {
    settle(&asked, "release", |receipts| Command::Release { receipts }).await
}

/// Their leases begin anew.
pub(super) async fn extend(asked: Asked) -> Result<Reply> {
    let lease = asked.parameters.duration("lease")?.map_or(DEFAULT_LEASE_MS, millis);
    settle(&asked, "extend", |receipts| Command::Extend { receipts, lease_ms: lease }).await
}

/// Sends the command for all receipts. A stale one is a failure only if it is the only one.
async fn settle(
    asked: &Asked,
    verb: &str,
    command: impl FnOnce(Vec<Receipt>) -> Command,
) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    let receipts = asked.parameters.texts("receipt")?;
    let receipts: Vec<Receipt> = receipts
        .iter()
        .map(|receipt| Receipt::parse(receipt))
        .collect::<std::result::Result<_, _>>()?;
    if receipts.is_empty() {
        return Err(Problem::usage("receipt is missing: each job that pop gives has one"));
    }
    let done = change(asked, &queue, command(receipts.clone())).await?;
    let Outcome::Settled(settled) = &done.outcome else { return Err(refused(&done)) };
    if settled.len() != receipts.len() {
        return Err(Problem::unexpected(&done.by));
    }
    if let ([receipt], [Settled::Stale]) = (receipts.as_slice(), settled.as_slice()) {
        let text = format!("{queue}: the receipt {receipt} is stale");
        return Err(Problem::new(Code::Conflict, text)
            .named(http::StatusCode::CONFLICT, "stale_receipt")
            .hint(
                "the lease expired and the job went to another consumer, or it no longer exists",
            ));
    }
    let each: Vec<_> = receipts.iter().zip(settled.iter().copied()).collect();
    Ok(Reply::of(document::settled(&queue, verb, &each), done.by))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
