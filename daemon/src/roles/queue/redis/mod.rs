//! Queues in Redis: any node can serve any queue; the ring determines where consumers wait.

mod alarms;
mod backlog;
mod calls;
mod chunking;
mod clocks;
mod dispatch;
mod explain;
mod members;
mod memory;
mod reads;
mod time;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::api::{NodeAnswer, QueueReply, QueueRequest, RequestHeader, Ring, RingMember};
use dsync_core::config::Store as StoreKind;
use dsync_core::node::ClusterId;
use dsync_core::problem::{Explanation, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::protocol::spec::Spec;
use dsync_core::protocol::unknown_outcome::UnknownOutcome;
use dsync_core::queue::redis::{COMMANDS, READS};
use dsync_core::queue::{Command, Query, QueryResult, Stats, partition_of};
use dsync_ops::human::millis;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::backlog::Timing;
use self::dispatch::Dispatch;
use self::members::{LocalMember, Members, View};
use super::schedules::{self, ScheduleHost as _};
use super::serve::{Attempt, QueueService};
use super::time_of_day::TimeOfDay;
use super::waiting::Waiting;
use crate::cluster::forward::Forwarder;
use crate::roles::leader::reply_deadline;
use crate::store::redis::{CONFIRM, RedisLink, Script};
use crate::task::spawn;
use crate::telemetry::Metrics;

/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(50);
/// Minimum time left for another attempt: if the deadline cut it off, a known error would become an
/// unknown outcome.
const ATTEMPT: Duration = Duration::from_millis(300);
/// How long this node waits for the queue's owner, in addition to the request's own wait time,
/// before it serves the request itself.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before the queues are listed again if Redis could not be reached.
const RELIST_PAUSE: Duration = Duration::from_secs(1);
/// Number of queues that are checked together, with a pause after them, so that others can use
/// Redis too.
const MAINTAIN_BATCH: usize = 100;
const MAINTAIN_PAUSE: Duration = Duration::from_millis(10);

/// The queue service of a node with `STORE=redis`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RedisQueues {
    service: QueueService<Dispatch>,
    members: Members,
    link: RedisLink,
    reads: Arc<(Script, Script)>,
    time_of_day: Arc<TimeOfDay>,
    /// Set while this node refuses requests because the other queue nodes use, or may use, a
    /// different store. They would never see this node's writes.
    pub store_mismatch: Arc<AtomicBool>,
    last_trim: Arc<tokio::sync::Mutex<memory::LastTrim>>,
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) stopping: CancellationToken,
}

/// The identity of the node.
#[derive(Debug)]
pub struct NodeIdentity {
    /// The node's name, from `NODE_ID`.
    pub node: Name,
    /// A number that identifies this run of the node.
    pub incarnation: u64,
    /// The address at which other nodes reach this node.
    pub address: String,
}

impl RedisQueues {
    /// Starts the role on a Redis connection. Pops stop waiting when `stopping` is cancelled.
    ///
    /// # Errors
    /// Another process uses this node's name; the text names it.
    #[expect(clippy::result_large_err, reason = "it fails at most once, at the start")]
    pub async fn start(
        link: RedisLink,
        me: NodeIdentity,
        forwarder: Arc<Forwarder>,
        stopping: CancellationToken,
        metrics: Arc<Metrics>,
    ) -> Result<Self, Explanation> {
        let NodeIdentity { node, incarnation, address } = me;
        let members =
            Members::join(link.clone(), LocalMember { node, incarnation, address }).await?;
        let waiting = Waiting::default();
        let ring = members.clone();
        let shared = move |queue: &Name| ring.may_have_remote_consumers(partition_of(queue));
        let dispatch =
            Dispatch::new(link.clone(), waiting.clone(), Arc::clone(&metrics), Box::new(shared));
        spawn(forward_wakeups(link.clone(), dispatch.clone()));
        let queues = Self {
            service: QueueService::new(dispatch, waiting, metrics),
            members,
            link,
            reads: Arc::new((Script::new(&COMMANDS), Script::new(READS))),
            time_of_day: Arc::new(TimeOfDay::new(Arc::clone(&forwarder))),
            last_trim: Arc::default(),
            store_mismatch: Arc::default(),
            forwarder,
            stopping,
        };
        spawn(queues.clone().run_queue_maintenance_loop());
        let stop = &queues.stopping;
        spawn(stop.clone().run_until_cancelled_owned(schedules::run(queues.clone())));
        spawn(stop.clone().run_until_cancelled_owned(queues.clone().run_alarm_refresh_loop()));
        spawn(stop.clone().run_until_cancelled_owned(queues.clone().run_trim_loop()));
        Ok(queues)
    }

    /// Checks the queues of this node whenever the ring or the link changes, so that their leases,
    /// delays and lifetimes end in time and their schedules fire, even if nobody uses them. After a
    /// new connection Redis may have other data, and a node that has restarted has lost its alarms.
    async fn run_queue_maintenance_loop(self) {
        let mut view = self.members.watch_view();
        let stop = self.link.shutdown_token().clone();
        stop.run_until_cancelled(async {
            loop {
                self.service.activities.restart();
                let check = async {
                    let checked = self.check_deadlines().await;
                    tokio::select! {
                        changed = view.changed() => changed.is_ok(),
                        () = tokio::time::sleep(RELIST_PAUSE), if checked.is_err() => true,
                    }
                };
                tokio::select! {
                    biased;
                    () = self.link.wait_for_connection_change() => {}
                    goes_on = check => if !goes_on {
                        return;
                    },
                }
            }
        })
        .await;
    }

    async fn check_deadlines(&self) -> Result<(), CausedFault> {
        let prefix = String::new();
        let mut after = None;
        loop {
            let page = Query::Queues { prefix: prefix.clone(), after, limit: u32::MAX };
            let QueryResult::Queues { items, more } = self.read(&page).await? else {
                return Ok(());
            };
            let mine =
                |queue: &&Stats| self.members.remote_owner(partition_of(&queue.queue)).is_none();
            let mine: Vec<&Stats> = items.iter().filter(mine).collect();
            for some in mine.chunks(MAINTAIN_BATCH) {
                for queue in some {
                    self.service.store.check_deadlines(&queue.queue);
                }
                tokio::time::sleep(MAINTAIN_PAUSE).await;
            }
            after = items.last().filter(|_| more).map(|queue| queue.queue.clone());
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns why Redis refuses writes although it is reachable.
    pub(super) fn write_refusal(&self) -> Option<CausedFault> {
        self.members.write_refusal().filter(|_| self.link.problem().is_none())
    }

    pub(super) fn waiting_consumer_count(&self) -> usize {
        self.service.waiting.count()
    }

    /// Returns the current problems with the Redis connection and with this node's name.
    pub fn problems(&self) -> Vec<Problem> {
        self.link
            .problem()
            .as_ref()
            .map(Problem::from_store_fault)
            .into_iter()
            .chain(self.members.name_conflict())
            .collect()
    }

    /// Returns the id of the store, once it is known.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.link.cluster()
    }

    /// Returns the addresses of the queue nodes with recent heartbeats.
    pub fn addresses(&self) -> BTreeSet<String> {
        let view = self.members.watch_view();
        view.borrow().beats.iter().map(|beat| beat.address.clone()).collect()
    }

    /// Leaves the ring, so that other nodes take over.
    pub async fn leave(&self) {
        self.members.leave().await;
    }

    pub(super) async fn call(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        within: Duration,
    ) -> NodeAnswer<QueueReply> {
        let until = match super::validate_request(&request, within) {
            Ok(until) => reply_deadline(until),
            Err(fault) => return self.forwarder.wrap_local_result(Err(fault)),
        };
        if self.store_mismatch.load(Ordering::Relaxed)
            && !matches!(request, QueueRequest::Clock | QueueRequest::Ring { .. })
        {
            let node = self.forwarder.node();
            let store = self.link.name();
            let text = format!(
                "{node} serves no jobs until most other queue nodes confirm that they use its store, {store}"
            );
            let hint = "give all nodes the same STORE and REDIS_HOST; `dsctl doctor cluster health` shows the difference";
            return self
                .forwarder
                .wrap_local_result(Err(CausedFault::unavailable(text).hint(hint)));
        }
        match request {
            QueueRequest::Do { queue, command, wait_ms, durability } => {
                let wait_until = Instant::now() + Duration::from_millis(wait_ms);
                let request = Attempt::new(head, until);
                let pending = PendingCommand { queue, command, request, durability, wait_until };
                let answer = self.execute_command(head, &pending, until).await;
                if matches!(pending.command, Command::Adjust(_)) {
                    self.resume_trimming();
                }
                answer
            }
            QueueRequest::Read(query) => {
                let seen = self.query(&query, until).await;
                let owner = query.queue().and_then(|queue| self.members.owner(partition_of(queue)));
                let owner = owner.map(String::from);
                let store = StoreKind::Redis.as_str().to_owned();
                self.forwarder.wrap_local_result(seen.map(|seen| QueueReply::Seen {
                    seen,
                    owner,
                    store,
                }))
            }
            QueueRequest::Ring { queue } => {
                self.forwarder.wrap_local_result(Ok(QueueReply::Ring(self.ring(queue.as_ref()))))
            }
            QueueRequest::Schedule { queue, request } => {
                Box::pin(self.schedule(head, queue, request, until)).await
            }
            QueueRequest::Explain(request) => {
                self.forwarder.wrap_local_result(Box::pin(self.explain(request, until)).await)
            }
            QueueRequest::AckAndPop(_) => {
                self.forwarder.wrap_local_result(Err(super::unexpected_combined_request_fault()))
            }
            QueueRequest::Clock => self
                .forwarder
                .wrap_local_result(Ok(QueueReply::Clock { wall_ms: self.forwarder.wall_ms() })),
        }
    }

    /// Executes a command on the queue's owner, or on this node if the owner does not reply.
    /// Retries for as long as a retry is safe and may succeed.
    async fn execute_command(
        &self,
        head: &RequestHeader,
        pending: &PendingCommand,
        mut until: Instant,
    ) -> NodeAnswer<QueueReply> {
        let partition = partition_of(&pending.queue);
        // A request from another node is served here. Otherwise two nodes that disagree would
        // forward it to each other.
        let mut elsewhere = head.hops == 0;
        let begun = Instant::now();
        let mut memory_refusal = None;
        let mut unknown = UnknownOutcome::new(pending.command.known_for());
        let mut replacement = self.without_error_text(pending).map(Box::new);
        loop {
            let sent = begun.elapsed();
            let pending = replacement.as_deref().unwrap_or(pending);
            let owner = self.members.remote_owner(partition).filter(|_| elsewhere);
            let answer = match owner {
                Some((owner, address)) => {
                    let handing_on = self.forward_request(&owner, &address, head, pending, until);
                    let sent = Box::pin(handing_on).await;
                    let silent =
                        || CausedFault::unknown(format!("node {owner} no longer owns the queue"));
                    // If the owner failed, retry locally. If the ring changed, try the new owner.
                    elsewhere = sent.is_none();
                    sent.unwrap_or_else(|| self.forwarder.wrap_local_result(Err(silent())))
                }
                None => match self.serve_locally(pending, until).await {
                    Some(result) => {
                        elsewhere = false;
                        self.forwarder.wrap_local_result(result)
                    }
                    None => continue,
                },
            };
            let fault = match answer.result {
                Err(fault) if fault.retryable => fault,
                _ => return answer,
            };
            if memory::is_out_of_memory(&fault) {
                if let Some(refusal) = memory_refusal {
                    return self
                        .forwarder
                        .wrap_local_result(Err(unknown.most_informative_error(refusal)));
                }
                let freed = self.free_memory_for_push(pending, begun + sent, fault.clone(), until);
                let Some(again) = Box::pin(freed).await else {
                    // Trimming continues, so the error stays retryable.
                    return self
                        .forwarder
                        .wrap_local_result(Err(unknown.most_informative_error(fault)));
                };
                (replacement, memory_refusal) =
                    (again.replacement.map(Box::new), Some(again.refusal));
                continue;
            }
            unknown.record_failed_attempt(sent, &fault);
            until = begun + unknown.deadline(until.saturating_duration_since(begun));
            if Instant::now() + RETRY + ATTEMPT >= until || head.expiry.has_passed() {
                return self
                    .forwarder
                    .wrap_local_result(Err(unknown.most_informative_error(fault)));
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Forwards a command to `owner`. Returns `None` if the queue's owner changes first.
    async fn forward_request(
        &self,
        owner: &Name,
        address: &str,
        head: &RequestHeader,
        pending: &PendingCommand,
        until: Instant,
    ) -> Option<NodeAnswer<QueueReply>> {
        let wait = pending.wait_until.saturating_duration_since(Instant::now());
        let request = QueueRequest::Do {
            queue: pending.queue.clone(),
            command: pending.command.clone(),
            wait_ms: millis(wait),
            durability: pending.durability,
        };
        let confirm = pending.durability.map_or(Duration::ZERO, |_| CONFIRM);
        let patient = until.min(Instant::now() + wait + confirm + OWNER_TIMEOUT);
        let sent = self.forwarder.forward_request(address, head, request, patient);
        let moved = self.wait_for_owner(&pending.queue, |now| now != Some(owner));
        tokio::select! {
            biased;
            sent = sent => Some(sent.unwrap_or_else(|fault| self.forwarder.wrap_local_result(Err(fault)))),
            () = moved => None,
        }
    }

    /// Executes a command here. Returns `None` if the queue's owner changes while a pop waits.
    async fn serve_locally(
        &self,
        pending: &PendingCommand,
        until: Instant,
    ) -> Option<Result<QueueReply, CausedFault>> {
        let command = &pending.command;
        if let Err(fault) = self.check_format(command.spec()) {
            return Some(Err(fault));
        }
        let wait = pending.wait_until.saturating_duration_since(Instant::now());
        if let (Some(durability), Command::Push(_)) = (pending.durability, command) {
            let named =
                super::serve::with_request_id(&pending.queue, command, Some(pending.request.id));
            let timing = Timing { deadline: None, expires: Some(pending.request.expires) };
            let push = self.service.store.execute(&pending.queue, named, Some(durability), timing);
            let done = tokio::time::timeout_at(until, push).await;
            let done = done.unwrap_or_else(|_| Err(self.service.timeout_fault()));
            let checked = done.and_then(|(outcome, durability)| {
                let outcome = outcome.into_result()?;
                self.service.count_command(&pending.queue, command, &outcome);
                Ok(QueueReply::Outcome { outcome, durability })
            });
            return Some(checked);
        }
        let me = self.members.owner(partition_of(&pending.queue));
        let moved = self.wait_for_owner(&pending.queue, |now| now != me.as_ref());
        let request = Some(pending.request);
        let done = self.service.execute_command(&pending.queue, command, request, wait, until);
        tokio::select! {
            biased;
            done = done => Some(done.map(|outcome| {
                QueueReply::Outcome { outcome, durability: self.link.unconfirmed_durability() }
            })),
            () = moved, if !wait.is_zero() => None,
        }
    }

    /// Checks that the format of the store permits a request.
    fn check_format(&self, spec: Spec) -> Result<(), CausedFault> {
        if spec.since <= self.link.format() {
            return Ok(());
        }
        // The format is not known before the first connection.
        if self.link.cluster().borrow().is_none() {
            let early =
                || self.link.unresponsive_fault(CausedFault::unavailable, "is not ready yet");
            // Always retryable, because another node may be able to reach Redis.
            return Err(CausedFault {
                retryable: true,
                ..self.link.problem().unwrap_or_else(early)
            });
        }
        Err(super::upgrade_required_fault(spec))
    }

    /// Waits until `gone` returns true for the owner of `queue`.
    async fn wait_for_owner(&self, queue: &Name, gone: impl Fn(Option<&Name>) -> bool) {
        let partition = partition_of(queue);
        let mut view = self.members.watch_view();
        let gone = |view: &View| gone(view.assignment.owner(partition));
        let stopped = view.wait_for(gone).await.is_err();
        if stopped {
            std::future::pending::<()>().await;
        }
    }

    fn ring(&self, queue: Option<&Name>) -> Ring {
        let view = self.members.watch_view();
        let view = view.borrow();
        let member = |beat: &dsync_core::queue::Heartbeat| RingMember {
            node: beat.node.to_string(),
            address: beat.address.clone(),
            partitions: view.assignment.partition_count(&beat.node),
            live: beat.is_live(),
        };
        let partition = queue.map(partition_of);
        let owner = partition.and_then(|partition| view.assignment.owner(partition));
        Ring {
            store: StoreKind::Redis.as_str().to_owned(),
            members: view.beats.iter().map(member).collect(),
            partition,
            owner: owner.map(Name::to_string),
        }
    }
}

/// A command in progress.
#[derive(Debug, Clone)]
struct PendingCommand {
    queue: Name,
    command: Command,
    request: Attempt,
    durability: Option<dsync::api::Durability>,
    wait_until: Instant,
}

async fn forward_wakeups(link: RedisLink, dispatch: Dispatch) {
    let mut wakes = link.notifications();
    while let Some(queue) = wakes.recv().await {
        if let Ok(queue) = Name::parse("queue", &queue) {
            dispatch.check_if_active(&queue);
        }
    }
}
