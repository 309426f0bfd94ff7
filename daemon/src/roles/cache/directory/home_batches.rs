//! Sends cache line requests and changes to the home nodes of their keys. Requests are batched per
//! home, and each batch has one task and one deadline.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall, HomeAnswer, HomeCall};
use dsync_core::Effect;
use dsync_core::cache::item::{Right, Session};
use dsync_core::cache::line_events::Grant;
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::Key;
use dsync_core::cache::view::Member;
use dsync_core::protocol::error::CausedFault;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::outbox::{BATCH_MAX, split_into_batches};
use crate::roles::cache::shared::{Cache, STORE_TIMEOUT};
use crate::task::spawn;

/// How long to wait after a view change for the previous home to report the result of a change.
/// That node may have just sent the change to the backing store, normally with a timeout of about
/// one second.
const OLD_HOME_TIMEOUT: Duration = Duration::from_millis(1_500);
pub(crate) const VIEW_CHANGED: &str = "the cache view has changed";

/// The answer from a home node, or the error that prevented it.
pub(crate) type HomeResult = Result<CacheAnswer, CausedFault>;

/// A request for a home node that is waiting to be batched.
#[derive(Debug)]
pub(crate) struct QueuedHomeCall {
    epoch: u64,
    call: HomeCall,
    requester: Requester,
}

/// The recipient of a home node's answer.
#[derive(Debug)]
enum Requester {
    /// A cache line, which made its request at time `sent`.
    Line { key: Key, request: u64, session: Session, sent: u64 },
    /// The caller of a change, and its deadline.
    Change(oneshot::Sender<HomeResult>, Instant),
}

impl Cache {
    /// Requests access to `key` from its home node, on behalf of the key's cache line.
    pub(crate) fn request_key_access_from_home(
        &self,
        key: Key,
        request: u64,
        right: Right,
        session: Session,
    ) {
        let call = HomeCall::Line(key.clone(), session, right);
        let requester = Requester::Line { key, request, session, sent: self.now() };
        self.enqueue_home_call(QueuedHomeCall { epoch: session.epoch, call, requester });
    }

    /// Queues a change for the key's home. The change is discarded if the returned receiver is
    /// dropped before the batch is sent.
    pub(crate) fn send_change(
        &self,
        epoch: u64,
        key: Key,
        change: Merged,
        until: Instant,
    ) -> oneshot::Receiver<HomeResult> {
        let (reply, answer) = oneshot::channel();
        let call = HomeCall::Execute(key, change);
        let requester = Requester::Change(reply, until);
        self.enqueue_home_call(QueuedHomeCall { epoch, call, requester });
        answer
    }

    fn enqueue_home_call(&self, queued: QueuedHomeCall) {
        if self.shared.to_homes.put(queued) {
            let cache = self.clone();
            spawn(
                async move { cache.send_home_calls(cache.shared.to_homes.collect_and_drain().await) },
            );
        }
    }

    fn send_home_calls(&self, queued_calls: Vec<QueuedHomeCall>) {
        let mut late = Vec::new();
        let active = self.shared.active.read();
        let epoch = active.view.epoch;
        let addressed = queued_calls.into_iter().filter_map(|queued| {
            let (key, is_change, value) = match &queued.call {
                HomeCall::Line(key, ..) => (key, false, None),
                HomeCall::Execute(key, change) => (key, true, change.op.action.value()),
            };
            let Some((home, _)) = active.home(key).filter(|_| queued.epoch == epoch) else {
                late.push(queued.requester);
                return None;
            };
            let size = key.as_str().len() + value.map_or(0, |value| value.bytes.as_slice().len());
            Some(((home, is_change), size, queued))
        });
        for ((home, _), queued_calls) in split_into_batches(addressed, BATCH_MAX) {
            if let Some(home) = active.view.members.get(home).cloned() {
                spawn(self.clone().send_batch(home, epoch, queued_calls));
            }
        }
        drop(active);
        for requester in late {
            self.deliver_answer(requester, Err(CausedFault::unavailable(VIEW_CHANGED)));
        }
    }

    async fn send_batch(self, home: Member, epoch: u64, queued_calls: Vec<QueuedHomeCall>) {
        let mut calls = Vec::new();
        let mut requesters = Vec::new();
        let mut deadline = None;
        for QueuedHomeCall { call, requester, .. } in queued_calls {
            if let Requester::Change(reply, until) = &requester {
                if reply.is_closed() {
                    continue;
                }
                deadline = deadline.max(Some(*until));
            }
            calls.push(call);
            requesters.push(Some(requester));
        }
        if calls.is_empty() {
            return;
        }
        // The home may have to wait for one lease to expire, and for earlier requests.
        let patience = Duration::from_millis(3 * home.lease_ms) + STORE_TIMEOUT;
        let until = deadline.unwrap_or_else(|| Instant::now() + patience);
        let view_ends = async {
            self.wait_for_later_epoch(epoch).await;
            // A former home still reports the results of changes unless it is down, so wait for it.
            if deadline.is_some() {
                tokio::time::sleep(OLD_HOME_TIMEOUT).await;
            }
        };
        let last = tokio::select! {
            biased;
            last = self.call_home(&home, epoch, calls, &mut requesters, until) => last,
            () = view_ends => Some(Err(CausedFault::unknown(VIEW_CHANGED))),
        };
        for requester in requesters.into_iter().flatten() {
            self.deliver_answer(requester, last.clone().unwrap_or(Ok(CacheAnswer::Unknown)));
        }
    }

    /// Sends a batch to `home` and delivers the answers as they arrive. The return value, if any,
    /// is the result for all requests that are still unanswered.
    async fn call_home(
        &self,
        home: &Member,
        epoch: u64,
        calls: Vec<HomeCall>,
        requesters: &mut [Option<Requester>],
        until: Instant,
    ) -> Option<HomeResult> {
        let shared = &*self.shared;
        if *home == shared.me {
            let mut pending = match self.begin_batch(&home.node, epoch, calls) {
                Ok(pending) => pending,
                Err(refusal) => return Some(Ok(*refusal)),
            };
            while !pending.is_empty() {
                self.deliver_answers(pending.next_answers().await, requesters);
            }
            return None;
        }
        let mut call = CacheCall::Batch { epoch, calls };
        let mut is_sent = false;
        loop {
            let reply = tokio::select! {
                biased;
                reply = shared.peers.call(&home.address, home.incarnation, call, until) => reply,
                () = wait_until_requesters_gone(requesters) => return None,
            };
            match reply {
                Ok(CacheAnswer::Answers { answers, rest }) => {
                    self.deliver_answers(answers, requesters);
                    (call, is_sent) = (CacheCall::Rest(rest?), true);
                }
                Err(fault) if is_sent => {
                    return Some(Err(CausedFault { effect: Effect::Unknown, ..fault }));
                }
                reply => return Some(reply),
            }
        }
    }

    fn deliver_answers(
        &self,
        answers: Vec<(u32, HomeAnswer)>,
        requesters: &mut [Option<Requester>],
    ) {
        for (place, answer) in answers {
            let requester =
                usize::try_from(place).ok().and_then(|at| requesters.get_mut(at)?.take());
            if let Some(requester) = requester {
                self.deliver_answer(requester, Ok(answer.into()));
            }
        }
    }

    fn deliver_answer(&self, requester: Requester, reply: HomeResult) {
        let (key, request, session, sent) = match requester {
            Requester::Change(caller, _) => return drop(caller.send(reply)),
            Requester::Line { key, request, session, sent } => (key, request, session, sent),
        };
        let granted = match reply {
            Ok(CacheAnswer::Granted { right, item, gid, ttl_ms, after }) => {
                let until = ttl_ms.map(|ttl| sent + ttl);
                Some(Grant { request, right, item, gid, session, until, after })
            }
            Ok(other) => {
                self.apply_hints(&key, session, other);
                None
            }
            Err(fault) => {
                tracing::debug!(%key, %fault, "the home node did not grant access");
                None
            }
        };
        self.with_context(false, |ctx| {
            let step = self.shared.table.update_line(&key, ctx, |line, env| match granted {
                Some(grant) => line.granted(env, grant),
                None => line.refused(env, request),
            });
            ((), step)
        });
    }
}

/// Completes when all remaining requesters have stopped waiting. Cache lines never stop.
async fn wait_until_requesters_gone(requesters: &mut [Option<Requester>]) {
    for requester in requesters.iter_mut().flatten() {
        match requester {
            Requester::Change(caller, _) => caller.closed().await,
            Requester::Line { .. } => std::future::pending().await,
        }
    }
}
