//! The cache lines of one shard, and the effects of their state changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use dsync_core::cache::cost;
use dsync_core::cache::item::GrantId;
use dsync_core::cache::line::Env;
use dsync_core::cache::line_events::{Effect, LineState, Waiter};
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::{Key, Value};
use dsync_core::cache::store::{Config, Proposed, Shard, Verdict};
use dsync_core::limits::tunable_limit::TunableLimit;
use tokio::sync::{Notify, oneshot};

use super::journal::{Journal, KeyJournal};
use super::table::{Ctx, KeyLine, WaiterReply, Work};

/// Maximum number of cache lines that may refuse to be evicted. Otherwise as many are evicted as
/// needed: one large value may replace thousands of small ones.
const REFUSALS_MAX: usize = 16;
/// Maximum number of evicted cache lines in a shard that were not reported to their home nodes yet.
static EVICTED_MAX: TunableLimit = TunableLimit::new("cache: evicted lines kept", 1, 16_384);
/// Number of unreported evictions at which the home nodes are notified immediately.
const EVICTED_NOTIFY_THRESHOLD: usize = 256;
/// Number of cache lines that are checked for expiry for each new one. This limits the expired ones
/// to about a third of the valid ones.
const EXPIRY_CHECKS: usize = 4;
/// Number of cache lines that are checked for expiry when the shard is full.
const EXPIRY_CHECKS_IF_FULL: usize = 64;
/// Memory used by a directory entry apart from its key, including empty hash table slots.
const DIRECTORY_ENTRY: u64 = 512;
/// Number of states of a cache line.
pub(crate) const STATES: usize = LineState::ALL.len();

/// The cache lines of a shard. Its maps are ordered, so that a simulation run can be repeated.
#[derive(Debug)]
pub(crate) struct Lines {
    pub(crate) store: Shard<Key, KeyLine>,
    pub(crate) waiters: BTreeMap<Waiter, oneshot::Sender<WaiterReply>>,
    pub(crate) acks: BTreeMap<(Key, u64), (u64, oneshot::Sender<bool>)>,
    pub(crate) dirty: BTreeMap<Key, u64>,
    journal: Arc<Journal>,
    pub(crate) evicted: Vec<(Key, GrantId)>,
    /// Notified when many cache lines were evicted.
    evictions_pending: Arc<Notify>,
    pub(crate) ids: u64,
    pub(crate) transitions: Transitions,
    /// Number of cache lines in each state.
    pub(crate) states: States,
}

/// A count for each state, in the order of [`LineState::ALL`].
pub(crate) type States = [u64; STATES];
/// A count for each pair of states.
pub(crate) type Transitions = [States; STATES];

pub(crate) fn state_index(state: LineState) -> usize {
    LineState::ALL.iter().position(|one| *one == state).unwrap_or(0)
}

/// Returns the heap memory used by a cache line and by its entry in its home's directory.
///
/// Homes are spread evenly, so each node has about as many entries as the average node has lines.
fn weight(key: &Key, line: &KeyLine) -> u64 {
    let value = line.kept().and_then(|(item, ..)| item.value.as_ref());
    2 * cost::key_bytes(key) + value.map_or(0, cost::value_bytes) + DIRECTORY_ENTRY
}

impl Lines {
    /// Creates an empty shard. The ids of its waiters, requests and writes count up from `first`.
    pub(crate) fn new(
        config: Config,
        first: u64,
        journal: Arc<Journal>,
        evictions_pending: Arc<Notify>,
    ) -> Self {
        Self {
            store: Shard::new(config),
            waiters: BTreeMap::new(),
            acks: BTreeMap::new(),
            dirty: BTreeMap::new(),
            journal,
            evicted: Vec::new(),
            evictions_pending,
            ids: first,
            transitions: Default::default(),
            states: Default::default(),
        }
    }

    /// Changes the state of a cache line, and handles the effects.
    pub(crate) fn update_line(
        &mut self,
        key: &Key,
        ctx: Ctx<'_>,
        step: impl FnOnce(&mut KeyLine, &mut Env<'_>) -> Vec<Effect<Value, Merged>>,
    ) -> Vec<Work> {
        let known = self.store.peek(key).is_some();
        if !known {
            let line = KeyLine::default();
            let bytes = weight(key, &line);
            if self.store.insert(key.clone(), line, bytes).is_err() {
                tracing::error!(%key, "the cache has no room for a key: raise CACHE_BYTES");
            }
        }
        let Some(line) = self.store.get_mut(key) else { return Vec::new() };
        let session = ctx.session(key);
        let now = ctx.now;
        let policy = ctx.policy;
        let ids = &mut self.ids;
        let noting = &mut KeyJournal(&self.journal, key);
        let mut env = Env { now, session, ids, policy, noting };
        let before = state_index(line.state());
        let owed = line.owes();
        let mut effects = step(line, &mut env);
        let bytes = weight(key, line);
        let mut empty = line.is_empty();
        let mut given_up = None;
        if !empty && self.store.reweigh(key, bytes).is_err() {
            // The value is larger than the whole shard: it is returned, but not stored.
            if let Some(line) = self.store.get_mut(key) {
                given_up = line.kept().map(|(_, gid, ..)| gid);
                let ids = &mut self.ids;
                let noting = &mut KeyJournal(&self.journal, key);
                let mut env = Env { now, session, ids, policy, noting };
                let (gone, more) = line.evict(&mut env);
                effects.extend(more);
                empty = gone;
            }
        }
        let line = self.store.peek(key);
        let (dirty, after) =
            line.map_or((false, 0), |line| (line.is_dirty(), state_index(line.state())));
        let lost = |effect: &Effect<Value, Merged>| matches!(effect, Effect::Lost { .. });
        if owed && !line.is_some_and(KeyLine::owes) && !effects.iter().any(lost) {
            self.journal.mark_clean(key);
        }
        self.count_state_change(known.then_some(before), (!empty).then_some(after));
        if let Some(count) = self.transitions.get_mut(before).and_then(|row| row.get_mut(after)) {
            *count += 1;
        }
        if dirty && !empty {
            self.dirty.entry(key.clone()).or_insert(ctx.now);
        } else if !self.dirty.is_empty() {
            self.dirty.remove(key);
        }
        if empty {
            self.store.remove(key);
            self.record_eviction(key.clone(), given_up);
        }
        let mut work = Vec::new();
        self.apply_effects(key, effects, &mut work);
        if self.store.is_over_limit() {
            self.drop_expired(ctx, EXPIRY_CHECKS_IF_FULL, &mut work);
            self.make_room(ctx, &mut work);
        } else if !known {
            self.drop_expired(ctx, EXPIRY_CHECKS, &mut work);
        }
        work
    }

    /// Drops all cache lines, unless one of them is in use. Their sessions must have ended.
    pub(crate) fn clear_if_idle(&mut self) {
        let all: u64 = self.states.iter().sum();
        let count = |state| self.states.get(state_index(state)).copied().unwrap_or(0);
        let is_idle = self.waiters.is_empty() && self.acks.is_empty() && self.dirty.is_empty();
        if all > 0 && is_idle && count(LineState::S) + count(LineState::E) == all {
            self.store.clear();
            self.states = States::default();
        }
    }

    /// Queues a notice for the home node that this node no longer has a copy of the key.
    fn record_eviction(&mut self, key: Key, gid: Option<GrantId>) {
        if let Some(gid) = gid
            && self.evicted.len() < EVICTED_MAX.get()
        {
            self.evicted.push((key, gid));
            if self.evicted.len() == EVICTED_NOTIFY_THRESHOLD {
                self.evictions_pending.notify_one();
            }
        }
    }

    /// Checks up to `most` cache lines and removes the expired ones, so that valid copies need not
    /// be evicted.
    fn drop_expired(&mut self, ctx: Ctx<'_>, most: usize, work: &mut Vec<Work>) {
        let (mut effects, mut given_up) = (Vec::new(), Vec::new());
        let ids = &mut self.ids;
        let journal = &self.journal;
        let gone = self.store.sweep_slots(most, |key, line| {
            let until = line.kept().map(|(_, gid, _, until)| (gid, until.unwrap_or(u64::MAX)));
            let state = line.state();
            // Cache lines with waiting requests, or with changes that are not written yet, are
            // handled elsewhere.
            let (Some((gid, until)), LineState::S | LineState::E) = (until, state) else {
                return Verdict::Decline;
            };
            if until > ctx.now {
                return Verdict::Decline;
            }
            let now = ctx.now;
            let session = ctx.session(key);
            let policy = ctx.policy;
            let mut env = Env { now, session, ids, policy, noting: &mut KeyJournal(journal, key) };
            let (gone, todo) = line.evict(&mut env);
            effects.push((key.clone(), todo));
            if !gone {
                return Verdict::Decline;
            }
            given_up.push((state_index(state), gid));
            Verdict::Evict
        });
        for ((key, _), (state, gid)) in gone.into_iter().zip(given_up) {
            self.count_state_change(Some(state), None);
            self.record_eviction(key, Some(gid));
        }
        for (key, todo) in effects {
            self.apply_effects(&key, todo, work);
        }
    }

    /// Updates the counts for a state change. `from` is `None` for a new cache line, and `to` for a
    /// removed one.
    fn count_state_change(&mut self, from: Option<usize>, to: Option<usize>) {
        if let Some(count) = from.and_then(|from| self.states.get_mut(from)) {
            *count = count.saturating_sub(1);
        }
        if let Some(count) = to.and_then(|to| self.states.get_mut(to)) {
            *count += 1;
        }
    }

    fn apply_effects(
        &mut self,
        key: &Key,
        effects: Vec<Effect<Value, Merged>>,
        work: &mut Vec<Work>,
    ) {
        for effect in effects {
            match effect {
                Effect::Ask { request, right, session } => {
                    work.push(Work::Ask { key: key.clone(), request, right, session });
                }
                Effect::Write { id, change, session } => {
                    work.push(Work::Write { key: key.clone(), id, change, session });
                }
                Effect::Read { waiter, item, until } => {
                    self.reply_to_waiter(waiter, WaiterReply::Read(item, until));
                }
                Effect::Changed { waiter, outcome, version } => {
                    self.reply_to_waiter(waiter, WaiterReply::Changed(outcome, version));
                }
                Effect::Fail { waiter, why } => {
                    self.reply_to_waiter(waiter, WaiterReply::Failed(why));
                }
                Effect::Acknowledge { id, kept } => {
                    // If the requester is gone, it will ask again.
                    if let Some((_, ack)) = self.acks.remove(&(key.clone(), id)) {
                        ack.send(kept).unwrap_or_default();
                    }
                }
                Effect::Lost { version, certain } => {
                    work.push(Work::Lost { key: key.clone(), version, certain });
                }
            }
        }
    }

    pub(crate) fn reply_to_waiter(&mut self, waiter: Waiter, reply: WaiterReply) {
        if let Some(sender) = self.waiters.remove(&waiter) {
            drop(sender.send(reply));
        }
    }

    fn make_room(&mut self, ctx: Ctx<'_>, work: &mut Vec<Work>) {
        let mut refusals = 0;
        while refusals < REFUSALS_MAX {
            let mut effects = Vec::new();
            let mut gid = None;
            let mut states = (0, 0);
            let ids = &mut self.ids;
            let journal = &self.journal;
            let proposed = self.store.propose(|key, line| {
                let session = ctx.session(key);
                states = (state_index(line.state()), state_index(line.state()));
                if line.is_dirty() && session.is_none() {
                    // Keep the dirty line, because its value can still be written if the lease is
                    // renewed.
                    return Verdict::Decline;
                }
                let now = ctx.now;
                let policy = ctx.policy;
                let noting = &mut KeyJournal(journal, key);
                let mut env = Env { now, session, ids, policy, noting };
                gid = line.kept().map(|(_, gid, ..)| gid);
                let (gone, todo) = line.evict(&mut env);
                states.1 = state_index(line.state());
                effects.push((key.clone(), todo));
                if gone { Verdict::Evict } else { Verdict::Decline }
            });
            match proposed {
                Some(Proposed::Gone { key, .. }) => {
                    self.count_state_change(Some(states.0), None);
                    self.dirty.remove(&key);
                    self.record_eviction(key, gid);
                }
                Some(Proposed::Declined) => {
                    refusals += 1;
                    self.count_state_change(Some(states.0), Some(states.1));
                }
                None => return,
            }
            for (key, todo) in effects {
                self.apply_effects(&key, todo, work);
            }
        }
    }
}
