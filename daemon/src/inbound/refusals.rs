//! Records the clients that this node refuses, for all protocols. [`dsync_core::work::refusals`]
//! decides which refusals become doctor findings.

use std::net::SocketAddr;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest,
};
use dsync::lock::cycle::describe_cycle;
use dsync_core::cache::op as cache;
use dsync_core::problem::{Problem, is_probe_name};
use dsync_core::protocol::name::Name;
use dsync_core::work::refusals::{RefusalLog, Refused};
use dsync_core::work::usage::Amount;
use dsync_core::{Code, Fault, lock, queue};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The log of refusals, and the start time that its timestamps are relative to.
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
    /// Records a refusal of the client at `from`. `token` is the name of its token, if any.
    pub(crate) fn record(&self, from: SocketAddr, token: Option<&str>, refused: Refused<'_>) {
        let ip = from.ip();
        let who = token.map_or_else(|| ip.to_string(), |token| format!("{ip} (token {token})"));
        self.log.lock().record(millis(self.started.elapsed()), &who, refused);
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.log.lock().problems(millis(self.started.elapsed()))
    }

    /// Returns the number of refusals since startup, by protocol and error code.
    pub(crate) fn totals(
        &self,
    ) -> impl Iterator<Item = ((&'static str, &'static str), u64)> + use<> {
        self.log.lock().totals.clone().into_iter()
    }
}

/// Returns whether `code` means that the client or a setting must change, as opposed to a temporary
/// condition such as an outage or a held lock.
pub(crate) const fn is_refusal(code: Code) -> bool {
    matches!(code, Code::Denied | Code::InvalidArgument | Code::LimitReached | Code::WrongRole)
}

/// A request that may name a lock or a queue.
pub(crate) trait Named {
    fn name(&self) -> Option<&Name> {
        None
    }

    /// Returns the queue of a push, with its jobs and the bytes of their payloads.
    fn pushed(&self) -> Option<(&Name, Amount)> {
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

    fn pushed(&self) -> Option<(&Name, Amount)> {
        let Self::Do { queue, command: queue::Command::Push(push), .. } = self else { return None };
        let sizes = push.jobs.iter().map(|job| u64::try_from(job.payload.len()).unwrap_or(0));
        let jobs = sizes.map(|total| Amount { count: 1, total }).reduce(Amount::plus)?;
        (!is_probe_name(queue.as_str())).then_some((queue, jobs))
    }
}

/// A reply that is not an error but may reveal a client mistake, such as a stale fencing token.
pub(crate) trait Mistake {
    fn client_mistake(&self) -> Option<Fault> {
        None
    }
}

/// The hint for a client whose lock leases expire.
pub(crate) const LONGER_LEASE_HINT: &str =
    "the client's lease expires before its work is done: use a longer ttl, or renew it earlier";

fn stale_fence_fault(noun: &str) -> Fault {
    Fault::new(Code::Conflict, "the fencing token is smaller than one that was already seen").hint(format!(
        "stop the writer that has lost its lock; if the larger token was a mistake, see `dsctl {noun} clear-fence --help`"
    ))
}

impl Mistake for AdminReply {}

impl Mistake for LockReply {
    fn client_mistake(&self) -> Option<Fault> {
        let Self::Outcome(outcome) = self else { return None };
        if let lock::Outcome::Deadlock(cycle) = outcome {
            let fault = Fault::new(
                Code::Deadlock,
                format!("the request would deadlock: {}", describe_cycle(cycle)),
            );
            return Some(
                fault.hint("acquire these locks in the same order everywhere, or in one request"),
            );
        }
        if let lock::Outcome::LimitReached(why) = outcome {
            return Some(Fault::new(Code::LimitReached, why));
        }
        matches!(outcome, lock::Outcome::NotHolder { .. }).then(|| {
            Fault::new(Code::Conflict, "the client does not hold the lock any more")
                .hint(LONGER_LEASE_HINT)
        })
    }
}

impl Mistake for QueueReply {
    fn client_mistake(&self) -> Option<Fault> {
        let Self::Outcome { outcome: queue::Outcome::Pushed(all), .. } = self else { return None };
        all.iter()
            .any(|one| matches!(one, queue::Pushed::StaleFence(_)))
            .then(|| stale_fence_fault("queue"))
    }
}

impl Mistake for CacheReply {
    fn client_mistake(&self) -> Option<Fault> {
        let Self::Done(all) = self else { return None };
        all.iter().find_map(|one| match one {
            Err(fault) => is_refusal(fault.code).then(|| fault.clone()),
            Ok(done) => matches!(done.outcome, cache::Outcome::StaleFence(_))
                .then(|| stale_fence_fault("cache")),
        })
    }
}
