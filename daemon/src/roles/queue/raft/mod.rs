//! Queues in the nodes' own Raft log: an acknowledged command is on the disks of a majority.

mod memory;
mod state;
mod time;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::api::{
    Durability, Expiry, Explain, Explained, NodeAnswer, QueueReply, QueueRequest, RequestHeader,
    Ring, RingMember, ServiceRequest as _,
};
use dsync_core::config::Store as StoreKind;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::protocol::spec::Spec;
use dsync_core::queue::{
    Audit, Command, Outcome, PARTITIONS, Popped, Query, QueryResult, Request, partition_of,
};
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::state::QueueState;
use super::explain::{self, Explains};
use super::pops::{Pop, Store};
use super::schedules::{self, ScheduleHost as _};
use super::serve::{Attempt, QueueService};
use super::time_of_day::TimeOfDay;
use crate::cluster::forward::Forwarder;
use crate::raft::Engine;
use crate::roles::leader::{LeaderCall, LeaderClient, propose_error_to_fault, read_fault};
pub use crate::roles::proposer::COMMAND_MAX;
use crate::roles::proposer::{NotProposed, Proposer};
use crate::task::spawn;
use crate::telemetry::Metrics;

/// The queue service of a node with `STORE=raft`.
#[derive(Debug, Clone)]
pub struct RaftQueues {
    to_leader: LeaderClient<QueueState>,
    service: QueueService<Proposer<QueueState>>,
    time_of_day: Arc<TimeOfDay>,
    /// Whether this process has caught up with the log once, so that it knows the active format.
    has_caught_up: Arc<AtomicBool>,
    memory: Arc<memory::MemoryState>,
}

impl RaftQueues {
    /// Starts the role on a running engine.
    pub fn start(to_leader: LeaderClient<QueueState>, metrics: Arc<Metrics>) -> Self {
        let engine = to_leader.engine();
        let waiting = engine.peek(|state| state.waiting.clone());
        let proposer =
            Proposer::start(engine.clone(), to_leader.leadership(), (), Arc::clone(&metrics));
        let service = QueueService::new(proposer, waiting, metrics);
        let time_of_day = Arc::new(TimeOfDay::new(Arc::clone(to_leader.forwarder())));
        let (has_caught_up, memory) = Default::default();
        let queues = Self { to_leader, service, time_of_day, has_caught_up, memory };
        let stop = queues.shutdown_token();
        spawn(stop.clone().run_until_cancelled_owned(schedules::run(queues.clone())));
        spawn(stop.clone().run_until_cancelled_owned(queues.clone().run_clock_sync_loop()));
        spawn(stop.clone().run_until_cancelled_owned(queues.clone().run_sweep_loop()));
        spawn(stop.clone().run_until_cancelled_owned(queues.clone().run_trim_loop()));
        spawn(
            stop.clone()
                .run_until_cancelled_owned(queues.clone().restart_activity_on_leader_change()),
        );
        queues
    }

    /// Restarts activity tracking on every leadership change. Only the leader sees consumers, so a
    /// new leader would otherwise conclude that they are gone.
    async fn restart_activity_on_leader_change(self) {
        let mut leadership = self.to_leader.leadership();
        while leadership.changed().await.is_ok() {
            self.service.activities.restart();
        }
    }

    /// Returns the Raft engine.
    pub fn engine(&self) -> &Engine<QueueState> {
        self.to_leader.engine()
    }

    pub(super) fn forwarder(&self) -> &Forwarder {
        self.to_leader.forwarder()
    }

    pub(super) fn waiting_consumer_count(&self) -> usize {
        self.service.waiting.count()
    }

    pub(super) fn shutdown_token(&self) -> &CancellationToken {
        self.to_leader.shutdown_token()
    }

    pub(super) async fn call(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        within: Duration,
    ) -> NodeAnswer<QueueReply> {
        if matches!(request, QueueRequest::Clock) {
            return self.to_leader.forwarder().wrap_local_result(Ok(self.wall_clock_reply()));
        }
        let until = match super::validate_request(&request, within) {
            Ok(until) => until,
            Err(fault) => return self.to_leader.forwarder().wrap_local_result(Err(fault)),
        };
        self.to_leader.call(&QueueCall { queues: self, head, request }, until).await
    }

    async fn serve_locally(
        &self,
        request: &QueueRequest,
        attempt: Attempt,
        until: Instant,
    ) -> Result<QueueReply, CausedFault> {
        let spec = request.spec();
        if spec.since > self.engine().format() {
            Box::pin(self.check_format(spec, until)).await?;
        }
        match request {
            QueueRequest::Do { queue, command, wait_ms, .. } => {
                if command.names_an_instant() {
                    Box::pin(self.update_clock_offset(until)).await?;
                }
                let is_follow_up = command.is_push_from_running_job();
                if spec.needs_disk_space || matches!(command, Command::Pop { .. }) {
                    self.trim_if_behind(until).await?;
                }
                let admit = || self.admit_push(queue, command.size(), is_follow_up);
                let _pending = spec.needs_disk_space.then(admit).transpose()?;
                let wait = Duration::from_millis(*wait_ms);
                let smaller = self.without_error_text(queue, command);
                let command = smaller.as_deref().unwrap_or(command);
                let done = self.service.execute_command(queue, command, Some(attempt), wait, until);
                let outcome = self.run_while_leader(pin!(done)).await?;
                Ok(QueueReply::Outcome { outcome, durability: Durability::Quorum })
            }
            QueueRequest::Read(query) => Box::pin(self.read(query, until)).await,
            QueueRequest::Ring { queue } => Ok(QueueReply::Ring(self.ring(queue.as_ref()))),
            QueueRequest::Schedule { queue, request } => {
                let (id, until) = (attempt.id, until.min(attempt.expires));
                Box::pin(schedules::handle_schedule_request(self, queue, request, id, until)).await
            }
            QueueRequest::Clock => Ok(self.wall_clock_reply()),
            QueueRequest::Explain(request) => {
                Box::pin(explain::handle_explain_request(self, request, until)).await
            }
            QueueRequest::AckAndPop(_) => Err(super::unexpected_combined_request_fault()),
        }
    }

    fn wall_clock_reply(&self) -> QueueReply {
        QueueReply::Clock { wall_ms: self.to_leader.forwarder().wall_ms() }
    }

    /// Checks that the active format permits a request.
    async fn check_format(&self, spec: Spec, until: Instant) -> Result<(), CausedFault> {
        // Right after a start, the entry that raised the format may not be applied yet.
        if !self.has_caught_up.load(Ordering::Relaxed) {
            let within = until.saturating_duration_since(Instant::now());
            self.engine().read(within, |_| ()).await.map_err(read_fault)?;
            self.has_caught_up.store(true, Ordering::Relaxed);
        }
        if spec.since > self.engine().format() {
            return Err(super::upgrade_required_fault(spec));
        }
        Ok(())
    }

    /// Ends a waiting pop when this node is no longer the leader, because it would wait in vain.
    async fn run_while_leader(
        &self,
        done: Pin<&mut impl Future<Output = Result<Outcome, CausedFault>>>,
    ) -> Result<Outcome, CausedFault> {
        let deposed = async {
            let mut leadership = self.to_leader.leadership();
            while self.engine().leader_time().is_some() && leadership.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            done = done => done,
            () = deposed => Err(propose_error_to_fault(crate::raft::ProposeError::NotLeader)),
        }
    }

    async fn read(&self, query: &Query, until: Instant) -> Result<QueueReply, CausedFault> {
        let seen = if let Query::Audit { queue } = query {
            QueryResult::Audit(self.audit(queue, until).await?)
        } else {
            self.query(query, until).await?
        };
        let owner = Some(self.to_leader.forwarder().node().to_owned());
        Ok(QueueReply::Seen { seen, owner, store: StoreKind::Raft.as_str().to_owned() })
    }

    /// Runs an audit in steps, between which other commands are executed.
    async fn audit(&self, queue: &Name, until: Instant) -> Result<Vec<String>, CausedFault> {
        let mut audit = Audit::new(queue.clone());
        let within = until.saturating_duration_since(Instant::now());
        self.engine().read(within, |_| ()).await.map_err(read_fault)?;
        while Instant::now() < until {
            if let Some(found) = self.engine().peek(|state| state.machine.audit(&mut audit)) {
                return Ok(found);
            }
            tokio::task::yield_now().await;
        }
        Err(CausedFault::unavailable("the queue audit timed out before all jobs were checked"))
    }

    /// Returns the ring, in which the leader owns all queues.
    fn ring(&self, queue: Option<&Name>) -> Ring {
        let forwarder = self.to_leader.forwarder();
        let me = forwarder.node();
        let members = self.engine().members().into_iter().map(|(node, live)| RingMember {
            address: forwarder.address_of(&node),
            partitions: if node.node == me { PARTITIONS } else { 0 },
            live: live || node.node == me,
            node: node.node,
        });
        Ring {
            store: StoreKind::Raft.as_str().to_owned(),
            members: members.collect(),
            partition: queue.map(partition_of),
            owner: queue.map(|_| me.to_owned()),
        }
    }
}

impl Explains for RaftQueues {
    fn ask_peers(&self, _: Explain) -> BoxFuture<'_, Vec<Option<Explained>>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    fn exports_metrics(&self) -> bool {
        self.engine().leader_time().is_some()
    }
}

/// A queue request that is being routed to the leader.
struct QueueCall<'a> {
    queues: &'a RaftQueues,
    head: &'a RequestHeader,
    request: QueueRequest,
}

impl LeaderCall for QueueCall<'_> {
    type Reply = QueueReply;

    /// Returns false even for a waiting pop: it may have taken jobs, so
    /// [`QueueRole`](super::QueueRole) ends it at shutdown.
    fn is_long_poll(&self) -> bool {
        false
    }

    fn was_forwarded(&self) -> bool {
        self.head.hops > 0
    }

    fn has_expired(&self) -> bool {
        self.head.expiry.has_passed()
    }

    fn known_for(&self) -> Duration {
        match &self.request {
            QueueRequest::Do { command, .. } => command.known_for(),
            QueueRequest::Read(_)
            | QueueRequest::Ring { .. }
            | QueueRequest::Schedule { .. }
            | QueueRequest::AckAndPop(_)
            | QueueRequest::Explain(_)
            | QueueRequest::Clock => self.request.rules().known_for(),
        }
    }

    async fn serve_locally(&self, until: Instant) -> Result<QueueReply, CausedFault> {
        self.queues.serve_locally(&self.request, Attempt::new(self.head, until), until).await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<QueueReply>, CausedFault> {
        let forwarder = self.queues.to_leader.forwarder();
        forwarder.forward_request(address, self.head, self.request.clone(), until).await
    }
}

impl Store for Proposer<QueueState> {
    async fn submit_before(
        &self,
        queue: Name,
        command: Command,
        expires: Option<Instant>,
    ) -> Result<Outcome, CausedFault> {
        match self.submit_with_deadline(Request { queue, command }, expires).await {
            Err(NotProposed::Late) => Err(Expiry::fault()),
            done => Ok(done?),
        }
    }

    async fn pop(&self, pop: Pop) -> Result<Outcome, CausedFault> {
        let Pop { queue, command, deadline, expires, .. } = pop;
        let last = Some(deadline.min(expires));
        match self.submit_with_deadline(Request { queue, command }, last).await {
            Err(NotProposed::Late) if expires <= Instant::now() => Err(Expiry::fault()),
            Err(NotProposed::Late) => {
                Ok(Outcome::Popped(Popped { next_ms: Some(0), ..Popped::default() }))
            }
            done => Ok(done?),
        }
    }

    fn timeout_fault(&self) -> CausedFault {
        CausedFault::unknown("the quorum did not confirm the command in time")
    }
}
