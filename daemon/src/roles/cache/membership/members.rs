//! Membership of a cache node: heartbeats, changes of the view, and leases with home nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::backing::versions_to_skip_after_loss;
use dsync_core::cache::command::{
    Command, CommandResult, HeartbeatRequest, StoreReply, StoreRequest,
};
use dsync_core::cache::line_events::WritePolicy;
use dsync_core::cache::membership::{Membership, MembershipAction};
use dsync_core::cache::view::{Member, View, partition_of};
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::logs::NodeEvent;
use dsync_core::problem::{Explanation, Fix, Problem};
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::roles::cache::backing::BackingStore;
use crate::roles::cache::directory::local::table::recent_items_capacity;
use crate::roles::cache::shared::Cache;
use crate::task::spawn;
use crate::telemetry::wall_ms;

mod leave;

/// How many milliseconds before the end of its lease a node stops flushing dirty keys. The other
/// nodes wait until the lease ends.
const FLUSH_MARGIN_MS: u64 = 50;
/// Minimum time between two heartbeats that an event triggers.
const HEARTBEAT_GAP_MIN: Duration = Duration::from_millis(20);
/// Capacity of the membership task's event channel.
const EVENTS_MAX: usize = 1_024;
/// Maximum number of evicted cache lines that one renewal reports.
static EVICTED_MAX: TunableLimit = TunableLimit::new("cache: evicted lines told", 1, 1_000);

/// Events for the membership task.
#[derive(Debug)]
enum Event {
    /// Another node has reported that it uses this cache view.
    View(View),
    /// The named member has confirmed that it uses the cache view of this epoch.
    Ready(Name, u64),
    /// The takeover of this epoch has succeeded, so the backing store refuses writes of older
    /// epochs.
    TookOver(u64),
    /// Send another heartbeat now.
    Beat,
}

/// Sends events to the membership task. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ViewNotifier {
    events: mpsc::Sender<Event>,
}

/// The receiving end of a `ViewNotifier`, owned by the membership task.
#[derive(Debug)]
pub(crate) struct ViewEvents {
    events: mpsc::Receiver<Event>,
}

impl ViewNotifier {
    /// Creates a sender and its receiver.
    pub(crate) fn new() -> (Self, ViewEvents) {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        (Self { events: sender }, ViewEvents { events })
    }

    /// Tells the membership task that another node uses this view.
    pub(crate) fn report_view(&self, view: View) {
        self.send_event(Event::View(view));
    }

    /// Asks the membership task to send a heartbeat now, which also reads the current view.
    pub(crate) fn request_heartbeat(&self) {
        self.send_event(Event::Beat);
    }

    fn send_event(&self, event: Event) {
        // This fails if the node has stopped. If the queue is full, the next heartbeat gets the
        // same information.
        drop(self.events.try_send(event));
    }
}

/// The membership state, for other tasks to read.
pub(crate) type MembershipState = Arc<Mutex<Membership>>;

/// Manages membership and leases. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Members {
    pub(crate) cache: Cache,
    pub(crate) standing: MembershipState,
}

impl Members {
    /// Starts the tasks that send heartbeats and renew sessions, so that the node joins the cache.
    pub(crate) fn start(&self, receiver: ViewEvents) {
        let (members, renewing) = (self.clone(), self.clone());
        let stop = self.cache.shared.stop.clone();
        spawn(async move { stop.run_until_cancelled(members.run(receiver)).await });
        let stop = self.cache.shared.stop.clone();
        let renewals =
            async move { stop.run_until_cancelled(renewing.run_session_maintenance_loop()).await };
        spawn(renewals);
    }

    /// Returns the interval between heartbeats, which is a third of the lease.
    fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.cache.shared.config.lease_ms / 3)
    }

    async fn run(self, mut receiver: ViewEvents) {
        let mut count = 0;
        let mut next = Instant::now();
        let mut last = Instant::now();
        loop {
            let now = self.cache.now();
            let tick = self.standing.lock().next_tick().map(|at| at.saturating_sub(now).max(1));
            let tick = tick.map(|left| Instant::now() + Duration::from_millis(left));
            // Heartbeats have priority over events, because the lease depends on them.
            let actions = tokio::select! {
                biased;
                () = tokio::time::sleep_until(next) => {
                    count += 1;
                    last = Instant::now();
                    let actions = self.send_heartbeat(count).await;
                    next = last + self.heartbeat_interval();
                    actions
                }
                event = receiver.events.recv() => match event {
                    None => return,
                    Some(Event::Beat) => {
                        next = next.min((last + HEARTBEAT_GAP_MIN).max(Instant::now()));
                        Vec::new()
                    }
                    Some(Event::View(view)) => {
                        let newer = view.epoch > self.standing.lock().view().epoch;
                        if newer {
                            next = Instant::now();
                        }
                        self.standing.lock().on_peer_view(self.cache.now(), &view)
                    }
                    Some(Event::Ready(node, epoch)) => {
                        let mut standing = self.standing.lock();
                        if standing.view().epoch == epoch {
                            self.cache.shared.home.forget_unwritten_keys(&node);
                        }
                        standing.ready(self.cache.now(), &node, epoch)
                    }
                    Some(Event::TookOver(epoch)) => {
                        self.standing.lock().on_takeover_confirmed(epoch);
                        Vec::new()
                    }
                },
                () = sleep_until_if_set(tick), if tick.is_some() => {
                    self.standing.lock().tick(self.cache.now())
                }
            };
            self.perform_actions(actions).await;
            self.publish_lease();
            self.cache.resume_removals();
        }
    }

    /// Sends a heartbeat, and reads the view.
    async fn send_heartbeat(&self, count: u64) -> Vec<MembershipAction> {
        let shared = &*self.cache.shared;
        if shared.active.read().leaving {
            // Send nothing, because this node has already removed its heartbeat from the store.
            return Vec::new();
        }
        if shared.store_mismatch.load(Ordering::Relaxed) {
            let store = shared.backing.name();
            let what = Explanation::new(format!(
                "most other cache nodes use another store than {store}: this node serves no keys"
            ));
            let fix = Fix::restart("set the same REDIS_HOST and REDIS_PORT on all of them");
            self.set_problem(Some(Problem::other_store(what.with_fix_in_message(fix))));
            return Vec::new();
        }
        let heartbeat = HeartbeatRequest { member: shared.me.clone(), count, leaves: false };
        let sent = self.cache.now();
        let begun = Instant::now();
        let patience = Duration::from_millis(shared.config.lease_ms / 2);
        let request = StoreRequest::Live(heartbeat);
        let reply = self.cache.send_store_request(&request, Instant::now() + patience).await;
        shared.is_store_silent.store(reply.is_err(), Ordering::Relaxed);
        *shared.heartbeat_failure.lock() =
            reply.as_ref().err().and_then(|fault| fault.cause.clone());
        match reply {
            Ok(StoreReply::Seen(seen)) => {
                self.cache.record_heartbeat_reply(begun, &seen);
                let now = self.cache.now();
                let mut standing = self.standing.lock();
                let actions = standing.on_store_read(sent, now, &seen);
                let other = standing
                    .duplicate_node(now)
                    .map(|address| Problem::name_taken(shared.me.node.as_str(), address));
                self.set_problem(other);
                actions
            }
            Ok(_) => Vec::new(),
            Err(fault) => {
                let mut problem = Problem::from_store_fault(&fault);
                problem.what.message = format!("cannot write a heartbeat: {fault}");
                self.set_problem(Some(problem));
                Vec::new()
            }
        }
    }

    fn set_problem(&self, problem: Option<Problem>) {
        let before = std::mem::replace(&mut *self.cache.shared.problem.lock(), problem.clone());
        match problem {
            Some(why) if before.as_ref() != Some(&why) => tracing::warn!("{}", why.what),
            None if before.is_some() => tracing::info!("can write heartbeats again"),
            Some(_) | None => {}
        }
    }

    /// Copies the lease and serving state into the `ActiveView`, which requests check.
    fn publish_lease(&self) {
        let standing = self.standing.lock();
        let until = standing.lease_end();
        let now = self.cache.now();
        let serving = standing.serving_epoch(now).is_some();
        let mut active = self.cache.shared.active.write();
        if active.view.epoch == standing.view().epoch {
            active.renew(until, serving, now);
        }
    }

    async fn perform_actions(&self, actions: Vec<MembershipAction>) {
        for one in actions {
            match one {
                MembershipAction::Adopt(view) => self.adopt_view(view).await,
                MembershipAction::Prepare(others) => self.ask_members_to_confirm_view(others),
                MembershipAction::TakeOver(epoch) => self.spawn_epoch_takeover(epoch),
                MembershipAction::Replace(epoch, view) => self.spawn_view_replacement(epoch, view),
            }
        }
    }

    /// Switches to another view, and releases all grants from earlier views.
    async fn adopt_view(&self, view: View) {
        let cache = &self.cache;
        let names: Vec<&str> = view.members.iter().map(|member| member.node.as_str()).collect();
        let silent: Vec<&str> =
            view.excluded_members().map(|member| member.node.as_str()).collect();
        tracing::info!(
            event = %NodeEvent::ViewChanged,
            epoch = view.epoch,
            members = names.join(", "),
            silent = silent.join(", "),
            "the cache view changed"
        );
        self.close_and_flush().await;
        cache.report_departed(&view);
        // Write-back nodes need the store's latest version with each grant. Only a read of the
        // store returns that, so recent items are disabled if there is such a node.
        let writes_back = view.members.iter().any(|member| member.writes_back);
        let recent_bytes =
            if writes_back { 0 } else { recent_items_capacity(&cache.shared.config) };
        cache.shared.home.begin_epoch(view.epoch, recent_bytes);
        let epoch = view.epoch;
        if let Some(replica) = &cache.shared.replica {
            replica.set_active(view.is_ordered());
        }
        cache.shared.active.write().adopt_view(view, cache.now());
        cache.shared.adopted.send_replace(epoch);
        // Changes that could not be written in time are lost, and reported.
        cache.with_context(false, |ctx| ((), cache.shared.table.notify_sessions_ended(ctx)));
    }

    /// Stops using all sessions, and flushes dirty keys for as long as the node's lease allows.
    async fn close_and_flush(&self) {
        let cache = &self.cache;
        let until = {
            let mut active = cache.shared.active.write();
            active.closing = true;
            active.until.saturating_sub(FLUSH_MARGIN_MS)
        };
        if cache.shared.config.write == WritePolicy::Through {
            return;
        }
        while cache.shared.table.dirty_line_count() > 0 && cache.now() < until {
            cache.with_context(true, |ctx| ((), cache.shared.table.flush(ctx.now, ctx)));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Asks the other members whether they use the view.
    fn ask_members_to_confirm_view(&self, others: Vec<Member>) {
        let view = self.standing.lock().view().clone();
        for member in others {
            let cache = self.cache.clone();
            let view = view.clone();
            let asking = async move {
                let shared = &*cache.shared;
                let mut pause = Duration::from_millis(10);
                while cache.shared.active.read().view.epoch <= view.epoch {
                    let call = CacheCall::Prepare(view.clone());
                    let until = Instant::now() + Duration::from_millis(shared.config.lease_ms / 2);
                    let to = member.incarnation;
                    match shared.peers.call(&member.address, to, call, until).await {
                        Ok(CacheAnswer::View(theirs)) if theirs == view => {
                            return shared
                                .notifier
                                .send_event(Event::Ready(member.node, view.epoch));
                        }
                        Ok(CacheAnswer::View(theirs)) if theirs.epoch > view.epoch => {
                            return shared.notifier.report_view(theirs);
                        }
                        Ok(_) | Err(_) => {}
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(Duration::from_millis(200));
                }
            };
            let stop = self.cache.shared.stop.clone();
            let asking = Box::pin(asking);
            spawn(async move { stop.run_until_cancelled(asking).await });
        }
    }

    fn spawn_epoch_takeover(&self, epoch: u64) {
        let members = self.clone();
        let taking = async move {
            // If the backing store does not report its latest version, nothing is taken over; this
            // is retried.
            let Some(skip) = members.versions_to_skip().await else { return };
            if members.send_once(Command::TakeOver { epoch, skip }).await == Some(true) {
                members.cache.shared.notifier.send_event(Event::TookOver(epoch));
                tracing::info!(epoch, "this node now serves its share of the cache keys");
            }
        };
        spawn(taking);
    }

    /// Returns how many versions the current view must skip: normally 0 if there was no earlier
    /// view.
    ///
    /// Redis may have lost versions, and restoring a backup twice loses the same versions twice. So
    /// with Redis, versions are derived from the clock from the start.
    async fn versions_to_skip(&self) -> Option<u64> {
        let view = self.standing.lock().view().clone();
        let until = Instant::now() + self.heartbeat_interval();
        let key = self.cache.shared.me.node.clone().into();
        let (_, _, found) = self.cache.read_store(&key, until).await.ok()?;
        let first = view.is_first() && found == 0;
        if view.is_anew()
            && let BackingStore::Redis(redis) = &self.cache.shared.backing
        {
            let from_one = first && redis.counts_from_one().await.ok()?;
            return Some(if from_one { 0 } else { versions_to_skip_after_loss(wall_ms(), found) });
        }
        if first {
            return Some(0);
        }
        // With Raft, founding and restores have already set the versions from the clock, and
        // versions must not get ahead of it.
        Some(view.write_back_versions_to_skip())
    }

    fn spawn_view_replacement(&self, epoch: u64, view: View) {
        let members = self.clone();
        let replacing = async move {
            members.send_once(Command::Replace { epoch, view }).await;
            members.cache.shared.notifier.request_heartbeat();
        };
        spawn(replacing);
    }

    /// Sends a command that is safe to repeat, and returns its result, or `None` on an error.
    async fn send_once(&self, command: Command) -> Option<bool> {
        let shared = &*self.cache.shared;
        let until = Instant::now()
            + Duration::from_millis(shared.config.lease_ms / 2)
            + shared.backing.extra_commit_timeout();
        match self.cache.send_store_request(&StoreRequest::Do(command), until).await {
            Ok(StoreReply::Done(CommandResult::Is(done))) => Some(done),
            Ok(_) | Err(_) => None,
        }
    }

    /// Renews sessions, ends expired sessions of others, and writes dirty keys.
    async fn run_session_maintenance_loop(self) {
        let shared = &*self.cache.shared;
        let back = shared.config.write == WritePolicy::Back;
        let flush = Duration::from_millis((shared.config.max_dirty_ms / 4).max(1));
        let (mut renew_at, mut flush_at) = (Instant::now(), Instant::now());
        loop {
            let now = self.cache.now();
            self.cache.expire_sessions();
            if back && Instant::now() >= flush_at {
                flush_at = Instant::now() + flush;
                let before = now.saturating_sub(shared.config.max_dirty_ms / 4);
                self.cache.with_context(true, |ctx| ((), shared.table.flush(before, ctx)));
            }
            if Instant::now() >= renew_at {
                renew_at = Instant::now() + self.heartbeat_interval();
                self.renew_all_sessions();
            }
            // Wake up no later than the next expiry of a session.
            let end = shared.home.next_session_expiry().map(|at| at.saturating_sub(now).max(1));
            let end =
                Duration::from_millis(end.unwrap_or(u64::MAX).min(shared.config.lease_ms / 3));
            let mut wake = renew_at.min(Instant::now() + end);
            if back {
                wake = wake.min(flush_at);
            }
            tokio::select! {
                () = tokio::time::sleep_until(wake) => {}
                () = shared.table.evictions_pending.notified() => renew_at = Instant::now(),
            }
        }
    }

    fn renew_all_sessions(&self) {
        let shared = &*self.cache.shared;
        let now = self.cache.now();
        let evicted = shared.table.take_evicted();
        let active = shared.active.read();
        let mut of_home = Vec::new();
        let members = active.view.members.clone();
        of_home.resize_with(members.len(), Vec::new);
        for (key, gid) in evicted {
            if let Some(home) = active.homes.get(partition_of(&key))
                && let Some(lines) = of_home.get_mut(home)
            {
                lines.push((key, gid));
            }
        }
        for (number, (member, evicted)) in members.into_iter().zip(of_home).enumerate() {
            if let Some(session) = active.session_with_member(number, now) {
                let cache = self.cache.clone();
                let renewing = async move {
                    let mut rest = evicted;
                    loop {
                        let later = rest.split_off(rest.len().min(EVICTED_MAX.get()));
                        cache.clone().renew(number, member.clone(), session, rest).await;
                        if later.is_empty() {
                            return;
                        }
                        rest = later;
                    }
                };
                spawn(renewing);
            }
        }
    }
}

async fn sleep_until_if_set(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}
