//! Notes whom this node refuses, whatever the protocol. [`dsync_core::work::refusals`] decides what is a finding.

use std::net::SocketAddr;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest,
};
use dsync::lock::cycle::describe_cycle;
use dsync_core::cache::op as cache;
use dsync_core::doctor::Problem;
use dsync_core::name::Name;
use dsync_core::work::refusals::{RefusalLog, Refused};
use dsync_core::{Code, Fault, lock, queue};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The log with its clock.
#[derive(Debug)]
pub(crate) struct Refusals {
    log: Mutex<RefusalLog>,
    started: Instant,
}

impl Default for Refusals {
    fn default() -> Self {
        Self { log: Mutex::default(), started: Instant::now() }
    }
}

impl Refusals {
    /// `token`: the name of the caller's token, if it has one.
    pub(crate) fn note(&self, from: SocketAddr, token: Option<&str>, refused: Refused<'_>) {
        let ip = from.ip();
        let who = token.map_or_else(|| ip.to_string(), |token| format!("{ip} (token {token})"));
        self.log.lock().note(millis(self.started.elapsed()), &who, refused);
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.log.lock().problems(millis(self.started.elapsed()))
    }

    /// Since the start, by protocol and code.
    pub(crate) fn totals(
        &self,
    ) -> impl Iterator<Item = ((&'static str, &'static str), u64)> + use<> {
        self.log.lock().totals.clone().into_iter()
    }
}

/// Whether an error says that the client, or a setting, must change. An outage or a lock that is taken does not.
pub(crate) const fn is_refusal(code: Code) -> bool {
    matches!(code, Code::Denied | Code::InvalidArgument | Code::LimitReached | Code::WrongRole)
}

/// A request that may name a lock or a queue.
pub(crate) trait Named {
    fn name(&self) -> Option<&Name> {
        None
    }
}

impl Named for AdminRequest {}

impl Named for CacheRequest {}

impl Named for LockRequest {
    fn name(&self) -> Option<&Name> {
        let Self::Do(request) = self else { return None };
        request.command.lock_names()?.first().copied()
    }
}

impl Named for QueueRequest {
    fn name(&self) -> Option<&Name> {
        let (Self::Do { queue, .. } | Self::Schedule { queue, .. }) = self else { return None };
        Some(queue)
    }
}

/// A reply that may tell of a mistake of its client, although it is no error.
pub(crate) trait Mistake {
    fn mistake(&self) -> Option<Fault> {
        None
    }
}

/// The fix for a client that loses its locks.
pub(crate) const LONGER_LEASE: &str =
    "its work outlasts its lease: give it a longer ttl, or renew in time";

fn stale_fence(noun: &str) -> Fault {
    Fault::new(Code::Conflict, "its fencing token is smaller than one that was seen before").hint(format!(
        "stop the writer that has lost its lock; if the larger token was a mistake, see `dsctl {noun} clear-fence --help`"
    ))
}

impl Mistake for AdminReply {}

impl Mistake for LockReply {
    fn mistake(&self) -> Option<Fault> {
        let Self::Outcome(outcome) = self else { return None };
        if let lock::Outcome::Deadlock(cycle) = outcome {
            let fault =
                Fault::new(Code::Deadlock, format!("it would deadlock: {}", describe_cycle(cycle)));
            return Some(
                fault.hint("acquire these locks in one order everywhere, or in one request"),
            );
        }
        if let lock::Outcome::LimitReached(why) = outcome {
            return Some(Fault::new(Code::LimitReached, why));
        }
        matches!(outcome, lock::Outcome::NotHolder { .. }).then(|| {
            Fault::new(Code::Conflict, "it does not hold the lock any more").hint(LONGER_LEASE)
        })
    }
}

impl Mistake for QueueReply {
    fn mistake(&self) -> Option<Fault> {
        let Self::Outcome { outcome: queue::Outcome::Pushed(all), .. } = self else { return None };
        all.iter()
            .any(|one| matches!(one, queue::Pushed::StaleFence(_)))
            .then(|| stale_fence("queue"))
    }
}

impl Mistake for CacheReply {
    fn mistake(&self) -> Option<Fault> {
        let Self::Done(all) = self else { return None };
        all.iter().find_map(|one| match one {
            Err(fault) => is_refusal(fault.code).then(|| fault.clone()),
            Ok(done) => {
                matches!(done.outcome, cache::Outcome::StaleFence(_)).then(|| stale_fence("cache"))
            }
        })
    }
}
