//! Acquires locks: opens a session that ends with its last grant, sends the request, and waits.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync::documents::Document;
use dsync::documents::ids::long;
use dsync::documents::lock::{Taken, taken};
use dsync::oneshot_acquire::{self, AcquireRequest, Waiting};
use dsync_core::Effect;
use dsync_core::lock::{DAY_MS, Grant, LockSpec, Mode, Outcome, Policy, SessionId};
use dsync_core::name::Name;
use http::{StatusCode, header};
use serde_json::json;
use tokio::time::Instant;

use super::refusal;
use super::service::Locks;
use super::waiting::{Lease, Wait, wait};
use crate::gateways::http::context::{Asked, Node, PATIENCE, WAIT_MAX, reused};
use crate::gateways::http::parameters::{Kind, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::rollback::Undo;

/// Lease of a lock whose caller names none.
const TTL: Duration = Duration::from_secs(30);
/// Description of the sessions.
const META: &str = "http";

/// Parameters of a request for several locks at once.
pub(super) const SEVERAL: Takes = &[
    ("names", Kind::Texts),
    ("ttl", Kind::Duration),
    ("wait", Kind::Duration),
    ("poll", Kind::Duration),
    ("owner", Kind::Text),
    ("shared", Kind::Flag),
    ("permits", Kind::Text),
    ("policy", Kind::Text),
];
/// The same for one lock, which the path names: all but `names`.
pub(super) const ONE: Takes = SEVERAL.split_at(1).1;

/// What is wanted.
struct Wish {
    ask: AcquireRequest,
    /// The caller named one lock in the path, and gets one document.
    single: bool,
    /// After this time the answer is a ticket.
    poll: Duration,
}

impl Wish {
    /// This request will have its final answer, and no ticket.
    fn is_final(&self) -> bool {
        self.ask.wait <= self.poll
    }
}

/// Locks that are held, or waited for, by a session.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) owner: Name,
    pub(super) lease: Lease,
    pub(super) single: bool,
}

/// Acquires the lock in the path.
pub(super) async fn one(asked: Asked) -> Result<Reply> {
    let names = vec![asked.name_of("lock")?];
    acquire_all(asked, names, true).await
}

/// Acquires all of the locks, or none.
pub(super) async fn several(asked: Asked) -> Result<Reply> {
    let names = asked.parameters.texts("names")?;
    if names.is_empty() {
        return Err(Problem::usage("no lock is named")
            .hint("name one in the path, or several in names: {\"names\": [\"a\", \"b\"]}"));
    }
    let names = names.iter().map(|name| Name::parse("lock", name));
    let names = names.collect::<std::result::Result<_, _>>()?;
    acquire_all(asked, names, false).await
}

fn read(asked: &Asked, names: Vec<Name>, single: bool) -> Result<Wish> {
    let given = &asked.parameters;
    let permits = given.parsed("permits", permits)?;
    let mode = match (permits, given.flag("shared")?) {
        (Some(_), true) => return Err(Problem::usage("shared and permits exclude each other")),
        (Some(permits), false) => permits,
        (None, true) => Mode::Shared,
        (None, false) => Mode::Exclusive,
    };
    let policies = [
        ("detect", Policy::Detect),
        ("wound-wait", Policy::WoundWait),
        ("wait-die", Policy::WaitDie),
    ];
    let owner = match given.name("owner")? {
        Some(owner) => owner,
        None => Name::parse("owner", &asked.caller())?,
    };
    let wait = given.duration("wait")?.unwrap_or_default();
    if wait > Duration::from_millis(DAY_MS) {
        return Err(Problem::usage("wait is longer than 24h, the longest wait"));
    }
    let poll = given.duration("poll")?.unwrap_or(WAIT_MAX).min(WAIT_MAX);
    if wait > poll && given.text("field")?.is_some() {
        return Err(Problem::usage("with field, wait is at most 20s, or as long as poll")
            .hint("a longer wait may be answered with a ticket, which has other fields"));
    }
    let ttl = given.duration("ttl")?.unwrap_or(TTL);
    let ask = AcquireRequest {
        wants: names.into_iter().map(|lock| LockSpec { lock, mode }).collect(),
        owner,
        meta: meta(&asked.node),
        ttl,
        // Between two polls nobody renews the lease.
        waiting: if wait > poll { ttl } else { ttl.min(oneshot_acquire::WAITING) },
        wait,
        policy: given.word("policy", &policies)?.unwrap_or_default(),
        line: Vec::new(),
        self_renewing: false,
    };
    Ok(Wish { ask, single, poll })
}

/// `K/N` permits.
fn permits(text: &str) -> std::result::Result<Mode, String> {
    let parts = text.split_once('/').and_then(|(k, n)| Some((k.parse().ok()?, n.parse().ok()?)));
    match parts {
        Some((take, of)) if take > 0 && take <= of => Ok(Mode::Permits { take, of }),
        _ => Err(format!("{text:?} is not K/N with 1 <= K <= N; write 2/5 to take 2 of 5 permits")),
    }
}

/// The description of the sessions of a caller. By it a limited token finds its own.
pub(super) fn meta(node: &Node) -> String {
    format!("{META} {}", node.access.caller().admission.who)
}

async fn acquire_all(mut asked: Asked, names: Vec<Name>, single: bool) -> Result<Reply> {
    let wish = read(&asked, names, single)?;
    let _place = asked.wait(wish.ask.wait.min(wish.poll))?;
    let opened = Arc::new(OnceLock::new());
    let locks = Locks::of(&asked);
    // Whoever has named the request may ask again, and gets the same.
    let mut undo =
        (!asked.named).then(|| Undo::by(give_back(locks.clone(), asked.id, Arc::clone(&opened))));
    let taken = acquire(&asked, &locks, &wish, &opened).await;
    if let Err(problem) = &taken
        && problem.fault.effect == Effect::None
        && opened.get().is_none()
        && let Some(undo) = undo.take()
    {
        // A refusal leaves nothing behind.
        undo.heard();
    }
    let is_known = asked.named && opened.get().is_some();
    let taken = taken.map_err(|problem| if is_known { problem.goes_on() } else { problem });
    Ok(taken?.unless_heard(undo))
}

/// Sends the request, and waits for the decision.
async fn acquire(
    asked: &Asked,
    locks: &Locks,
    wish: &Wish,
    opened: &OnceLock<SessionId>,
) -> Result<Reply> {
    let (ask, what, sent) = (&wish.ask, wish.ask.what(), Instant::now());
    let hear = |session| {
        opened.get_or_init(|| session);
    };
    let begun = if wish.is_final() {
        ask.begin(locks, asked.id, hear).await?
    } else {
        // A ticket names the session, by which any node finds the request.
        ask.begin_in_steps(locks, asked.id, hear).await?
    };
    let lease = Lease { confirmed: sent, ttl: begun.ttl };
    let (id, owner, single) = (begun.session, ask.owner.clone(), wish.single);
    let mut session = Session { id, owner, lease, single };
    let (grants, by) = match &begun.grants {
        Ok(grants) => (grants.clone(), begun.served_by.clone()),
        Err(Waiting { position, .. }) => {
            let time = if wish.is_final() { ask.wait + PATIENCE / 2 } else { wish.poll };
            match wait(asked, begun.key, &mut session, *position, sent + time).await? {
                Wait::Decided(outcome, by) => (granted(outcome, &what)?, by),
                Wait::Pending(_) if wish.is_final() => {
                    return Err(refusal::of(&Outcome::Timeout, &what));
                }
                Wait::Pending(position) => return Ok(ticket(&session, position, &begun.served_by)),
            }
        }
    };
    if !grants.iter().map(|grant| &grant.lock).eq(ask.wants.iter().map(|want| &want.lock)) {
        return Err(reused(&what));
    }
    // An answer that is remembered says nothing about the lease.
    if begun.grants.is_err() || asked.named || session.lease.ttl < ask.ttl {
        let sent = Instant::now();
        let ttl = ask.begin_lease(locks, &begun, &grants).await?;
        let ttl = ttl.ok_or_else(|| refusal::expired(&what))?;
        session.lease = Lease { confirmed: sent, ttl };
    }
    Ok(held(&session, &grants, &by))
}

/// What a request was granted that has waited.
pub(super) fn granted(outcome: Outcome, what: &str) -> Result<Vec<Grant>> {
    let (Outcome::Granted(grants) | Outcome::Taken { grants, .. }) = outcome else {
        return Err(refusal::of(&outcome, what));
    };
    Ok(grants)
}

/// The document of what is held.
pub(super) fn held(session: &Session, grants: &[Grant], served_by: &str) -> Reply {
    let ttl_ms = millis(session.lease.ttl);
    let document = |grant: &Grant| {
        taken(&Taken {
            grant,
            owner: session.owner.as_str(),
            session: session.id,
            ttl_ms,
            expires_in_ms: millis(session.lease.left()),
            served_by,
        })
    };
    if let ([grant], true) = (grants, session.single) {
        return Reply::of(document(grant), served_by);
    }
    let all = grants.iter().map(|grant| document(grant).fields);
    Reply::of(Document::list("LockGrantList", "LockGrant", all), served_by)
}

/// The answer while a request waits on.
pub(super) fn ticket(session: &Session, position: u32, served_by: &str) -> Reply {
    let id = long(session.id.0);
    let fields = json!({
        "session": id,
        "owner": session.owner,
        "position": position,
        "poll_within_ms": millis(session.lease.left()),
        "served_by": served_by,
    });
    Reply::of(Document::new("LockTicket", fields), served_by)
        .status(StatusCode::ACCEPTED)
        .header(header::LOCATION, &format!("/v1/lock/ticket/{id}"))
}

/// Gives back what nobody hears of any more.
async fn give_back(locks: Locks, id: u128, opened: Arc<OnceLock<SessionId>>) {
    let locks = locks.now();
    let given_back = match opened.get() {
        Some(session) => oneshot_acquire::close(&locks, *session).await.map(drop),
        None => oneshot_acquire::withdraw(&locks, id).await,
    };
    if let Err(problem) = given_back {
        tracing::debug!("a request was not withdrawn, and ends with its lease: {}", problem.fault);
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_some_of_all() {
        assert_eq!(permits("2/5"), Ok(Mode::Permits { take: 2, of: 5 }));
        for bad in ["", "2", "0/5", "6/5", "a/b", "2/", "-1/2"] {
            assert!(permits(bad).is_err(), "{bad}");
        }
    }
}
