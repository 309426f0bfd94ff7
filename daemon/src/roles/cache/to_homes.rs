//! Sends requests for cache lines, and changes, to the homes of their keys: a batch for each home, with one task and
//! one deadline.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall, HomeAnswer, HomeCall};
use dsync_core::Effect;
use dsync_core::cache::item::{Right, Session};
use dsync_core::cache::line_events::Grant;
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::Key;
use dsync_core::cache::view::Member;
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::outbox::{BATCH_MAX, batches};
use super::remote_calls::{ANSWER, Cache};
use crate::task::spawn;

/// How long the home node of an earlier view has to report the result of a change: it may have just
/// asked the backing store, and waits a second for it.
const OLD_HOME_TIMEOUT: Duration = Duration::from_millis(1_500);
pub(super) const VIEW_CHANGED: &str = "the cache view has changed";

/// What a home has answered, or why it has not.
pub(super) type Told = Result<CacheAnswer, Fault>;

/// A request that waits for its batch.
#[derive(Debug)]
pub(super) struct Letter {
    epoch: u64,
    call: HomeCall,
    asker: Asker,
}

/// Who gets the answer.
#[derive(Debug)]
enum Asker {
    /// A cache line, which has asked at the time `sent`.
    Line { key: Key, request: u64, session: Session, sent: u64 },
    /// The caller of a change, who waits until that time.
    Change(oneshot::Sender<Told>, Instant),
}

impl Cache {
    /// Requests a cache line.
    pub(super) fn ask_home(&self, key: Key, request: u64, right: Right, session: Session) {
        let call = HomeCall::Line(key.clone(), session, right);
        let asker = Asker::Line { key, request, session, sent: self.now() };
        self.post(Letter { epoch: session.epoch, call, asker });
    }

    /// Sends a change, unless the receiver is dropped at once.
    pub(super) fn send_change(
        &self,
        epoch: u64,
        (key, change): (Key, Merged),
        until: Instant,
    ) -> oneshot::Receiver<Told> {
        let (told, answer) = oneshot::channel();
        let (call, asker) = (HomeCall::Execute(key, change), Asker::Change(told, until));
        self.post(Letter { epoch, call, asker });
        answer
    }

    fn post(&self, letter: Letter) {
        if self.shared.to_homes.put(letter) {
            let cache = self.clone();
            spawn(async move { cache.send_letters(cache.shared.to_homes.take().await) });
        }
    }

    fn send_letters(&self, letters: Vec<Letter>) {
        let (mut late, active) = (Vec::new(), self.shared.active.read());
        let epoch = active.view.epoch;
        let addressed = letters.into_iter().filter_map(|letter| {
            let (key, is_change, value) = match &letter.call {
                HomeCall::Line(key, ..) => (key, false, None),
                HomeCall::Execute(key, change) => (key, true, change.op.action.value()),
            };
            let Some((home, _)) = active.home(key).filter(|_| letter.epoch == epoch) else {
                late.push(letter.asker);
                return None;
            };
            let size = key.as_str().len() + value.map_or(0, |value| value.bytes.as_slice().len());
            Some(((home, is_change), size, letter))
        });
        // Earlier versions know no batches.
        let most = if self.shared.backing.format().has(Rule::CacheBatches) { BATCH_MAX } else { 1 };
        for ((home, _), letters) in batches(addressed, most) {
            if let Some(home) = active.view.members.get(home).cloned() {
                spawn(self.clone().send_batch(home, epoch, letters));
            }
        }
        drop(active);
        for asker in late {
            self.tell(asker, Err(Fault::unavailable(VIEW_CHANGED)));
        }
    }

    async fn send_batch(self, home: Member, epoch: u64, letters: Vec<Letter>) {
        let (mut calls, mut askers, mut deadline) = (Vec::new(), Vec::new(), None);
        for Letter { call, asker, .. } in letters {
            if let Asker::Change(told, until) = &asker {
                if told.is_closed() {
                    continue;
                }
                deadline = deadline.max(Some(*until));
            }
            calls.push(call);
            askers.push(Some(asker));
        }
        if calls.is_empty() {
            return;
        }
        // A home node waits at most for one lease to expire, and for the requests before these.
        let patience = Duration::from_millis(3 * home.lease_ms) + ANSWER;
        let until = deadline.unwrap_or_else(|| Instant::now() + patience);
        let view_ends = async {
            self.epoch_over(epoch).await;
            // A node that is no longer the home node reports what became of changes, unless it is down.
            if deadline.is_some() {
                tokio::time::sleep(OLD_HOME_TIMEOUT).await;
            }
        };
        let last = tokio::select! {
            biased;
            last = self.exchange((&home, epoch), calls, &mut askers, until) => last,
            () = view_ends => Some(Err(Fault::unknown(VIEW_CHANGED))),
        };
        for asker in askers.into_iter().flatten() {
            self.tell(asker, last.clone().unwrap_or(Ok(CacheAnswer::Unknown)));
        }
    }

    /// Hands out answers as they come. Returns one that is for all who are left.
    async fn exchange(
        &self,
        (home, epoch): (&Member, u64),
        calls: Vec<HomeCall>,
        askers: &mut [Option<Asker>],
        until: Instant,
    ) -> Option<Told> {
        let shared = &*self.shared;
        if *home == shared.me {
            let mut pending = match self.begin_batch(&home.node, epoch, calls) {
                Ok(pending) => pending,
                Err(refusal) => return Some(Ok(*refusal)),
            };
            while !pending.is_empty() {
                self.hand_out(pending.some().await, askers);
            }
            return None;
        }
        let (mut call, mut is_sent) = (self.call_of(epoch, calls), false);
        loop {
            let told = tokio::select! {
                biased;
                told = shared.peers.call(&home.address, home.incarnation, call, until) => told,
                () = deserted(askers) => return None,
            };
            match told {
                Ok(CacheAnswer::Answers { answers, rest }) => {
                    self.hand_out(answers, askers);
                    (call, is_sent) = (CacheCall::Rest(rest?), true);
                }
                Err(fault) if is_sent => {
                    return Some(Err(Fault { effect: Effect::Unknown, ..fault }));
                }
                told => return Some(told),
            }
        }
    }

    fn call_of(&self, epoch: u64, calls: Vec<HomeCall>) -> CacheCall {
        match (&calls[..], self.shared.backing.format().has(Rule::CacheBatches)) {
            ([HomeCall::Line(key, session, right)], false) => {
                CacheCall::Line { session: *session, key: key.clone(), right: *right }
            }
            ([HomeCall::Execute(key, Merged { op, earlier: 0 })], false) => {
                CacheCall::Execute { epoch, key: key.clone(), op: op.clone() }
            }
            _ => CacheCall::Batch { epoch, calls },
        }
    }

    fn hand_out(&self, answers: Vec<(u32, HomeAnswer)>, askers: &mut [Option<Asker>]) {
        for (place, answer) in answers {
            let asker = usize::try_from(place).ok().and_then(|at| askers.get_mut(at)?.take());
            if let Some(asker) = asker {
                self.tell(asker, Ok(answer.into()));
            }
        }
    }

    fn tell(&self, asker: Asker, told: Told) {
        let (key, request, session, sent) = match asker {
            Asker::Change(caller, _) => return drop(caller.send(told)),
            Asker::Line { key, request, session, sent } => (key, request, session, sent),
        };
        let granted = match told {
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
        self.with(false, |ctx| {
            let step = self.shared.table.step(&key, ctx, |line, env| match granted {
                Some(grant) => line.granted(env, grant),
                None => line.refused(env, request),
            });
            ((), step)
        });
    }
}

/// Returns when nobody waits for an answer any more.
async fn deserted(askers: &mut [Option<Asker>]) {
    for asker in askers.iter_mut().flatten() {
        match asker {
            Asker::Change(caller, _) => caller.closed().await,
            Asker::Line { .. } => std::future::pending().await,
        }
    }
}
