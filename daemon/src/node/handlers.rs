//! The request handlers of all connections. Each passes a request to the role that serves it, and
//! records the request in the metrics.

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest,
    NodeAnswer, QueueReply, QueueRequest, RequestHeader, ServiceRequest,
};
use dsync::peer::{CacheAnswer, CacheCall, Destination, RaftCall, RaftReply};
use dsync_core::cache::op::Key;
use dsync_core::cache::statistics::Statistics;
use dsync_core::cache::stream::{KeyCounts, Transaction, WriteResult};
use dsync_core::node::{ClusterId, Hello, Role};
use dsync_core::problem::ExitReport;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::spec::RequestKind;
use dsync_core::{Code, Effect, queue};
use futures::future::BoxFuture;
use futures::future::join;
use tokio::time::Instant;

use super::hidden::{Listing as _, reserved_key_fault, reserved_name_fault, without_probes};
use super::refused::Reply;
use super::{RoleService, RunningRole};
use crate::inbound::LocalCache;
use crate::roles::cache::{BlockingPops, CacheRole, CacheState, Hit, PubSub};
use crate::server::{Call, NodeHandler, PeerHandler};
use crate::telemetry::Outcome;

impl RoleService {
    async fn handle_queue_request(
        &self,
        call: &Call,
        head: &RequestHeader,
        request: QueueRequest,
    ) -> NodeAnswer<QueueReply> {
        let begun = Instant::now();
        let kind = request.spec().kind;
        let answer = if let (Some(queue), 0) = (request.changed_queue(), head.hops)
            && let Some(fault) = reserved_name_fault(std::iter::once(queue))
        {
            self.parts.forwarder.wrap_local_result(Err(fault))
        } else if request.is_listing() {
            let ask = |request| self.serve_queue(head, request, call.deadline);
            Box::pin(without_probes(request, ask)).await
        } else {
            Box::pin(self.serve_queue(head, request, call.deadline)).await
        };
        warn_if_outcome_unknown(head, call, &answer);
        self.record_request_metrics(head, kind, begun, &answer);
        answer
    }

    /// Records a request with Redis commands in the metrics. Each key that the commands read or
    /// change counts as one request.
    fn record_redis_key_metrics(
        &self,
        kind: RequestKind,
        keys: &[KeyCounts],
        results: &[WriteResult],
        begun: Instant,
    ) {
        let metrics = &self.parts.telemetry.metrics;
        let (mut all_reads, mut accepted) = (0, 0);
        let executed = results.iter().filter(|result| **result != WriteResult::Deferred);
        for (counts, result) in keys.iter().zip(executed) {
            let (code, refused) = result.refusal().map_or_else(
                || (Code::Conflict, counts.conflicts(result)),
                |code| (code, counts.changes),
            );
            if refused > 0 {
                metrics.record_untimed_requests(RequestKind::Change, Outcome(Err(code)), refused);
            }
            all_reads += counts.reads;
            accepted += counts.changes - refused;
        }
        for (of, mut count) in [(RequestKind::Get, all_reads), (RequestKind::Change, accepted)] {
            if of == kind && count > 0 {
                metrics.record_request(kind, Outcome(Ok(())), begun.elapsed());
                count -= 1;
            }
            if count > 0 {
                metrics.record_untimed_requests(of, Outcome(Ok(())), count);
            }
        }
    }

    /// Records a request in the metrics. Forwarded requests are skipped, because the node that
    /// received them from the client counts them.
    fn record_request_metrics<T: Reply>(
        &self,
        head: &RequestHeader,
        kind: RequestKind,
        begun: Instant,
        answer: &NodeAnswer<T>,
    ) {
        if head.hops > 0 {
            return;
        }
        let result = answer.result.as_ref().map_err(|fault| fault.code);
        let outcome = Outcome(result.and_then(|reply| reply.refusal().map_or(Ok(()), Err)));
        self.parts.telemetry.metrics.record_request(kind, outcome, begun.elapsed());
    }
}

impl NodeHandler for RoleService {
    async fn lock(
        &self,
        call: Call,
        head: RequestHeader,
        request: LockRequest,
    ) -> NodeAnswer<LockReply> {
        let begun = Instant::now();
        let kind = request.spec().kind;
        // Boxed, so that the large future is not moved by each caller.
        let answer = if request.is_listing() {
            let ask = |request| self.serve_lock(&head, request, call.deadline);
            Box::pin(without_probes(request, ask)).await
        } else {
            Box::pin(self.serve_lock(&head, request, call.deadline)).await
        };
        warn_if_outcome_unknown(&head, &call, &answer);
        self.record_request_metrics(&head, kind, begun, &answer);
        answer
    }

    async fn queue(
        &self,
        call: Call,
        head: RequestHeader,
        request: QueueRequest,
    ) -> NodeAnswer<QueueReply> {
        let QueueRequest::AckAndPop(both) = request else {
            return self.handle_queue_request(&call, &head, request).await;
        };
        // Submit the ack and the pop together, so that they share a log entry or a Redis script
        // call. The ack goes first, because it may free capacity under a limit of the queue, which
        // the pop can then use. As separate requests, they keep their own priorities and metrics.
        let pop = both.pop();
        let one = |request| self.handle_queue_request(&call, &head, request);
        let (acked, mut answer) = Box::pin(join(one(both.into_ack()), one(pop))).await;
        if let Ok(QueueReply::Outcome { outcome: queue::Outcome::Settled(settled), .. }) =
            acked.result
            && let Ok(QueueReply::Outcome { outcome: queue::Outcome::Popped(popped), .. }) =
                &mut answer.result
        {
            answer.result = Ok(QueueReply::AckedAndPopped(settled, std::mem::take(popped)));
        }
        answer
    }

    async fn cache(
        &self,
        call: Call,
        head: RequestHeader,
        request: CacheRequest,
    ) -> NodeAnswer<CacheReply> {
        let begun = Instant::now();
        let kind = request.spec().kind;
        let keys = count_redis_keys(&request);
        let answer = if head.hops == 0
            && let Some(fault) = reserved_key_fault(&request)
        {
            self.parts.forwarder.wrap_local_result(Err(fault))
        } else if request.is_listing() {
            let ask = |request| self.serve_cache(&head, request, call.deadline);
            Box::pin(without_probes(request, ask)).await
        } else {
            Box::pin(self.serve_cache(&head, request, call.deadline)).await
        };
        if head.hops == 0
            && let Ok(CacheReply::Ran(results)) = &answer.result
        {
            self.record_redis_key_metrics(kind, &keys, results, begun);
            return answer;
        }
        warn_if_outcome_unknown(&head, &call, &answer);
        self.record_request_metrics(&head, kind, begun, &answer);
        answer
    }

    fn cache_at_once(
        &self,
        head: &RequestHeader,
        request: &CacheRequest,
    ) -> Option<NodeAnswer<CacheReply>> {
        let (RunningRole::Cache(role), None) = (&self.parts.role, &head.target) else {
            return None;
        };
        let begun = Instant::now();
        let answer = role.try_answer_immediately(request)?;
        self.record_request_metrics(head, request.spec().kind, begun, &answer);
        Some(answer)
    }

    fn local_cache(&self) -> &dyn LocalCache {
        self
    }

    async fn admin(
        &self,
        call: Call,
        head: RequestHeader,
        request: AdminRequest,
    ) -> NodeAnswer<AdminReply> {
        let begun = Instant::now();
        let kind = request.spec().kind;
        // Use the timeout of the caller: replacing a node or a backup may take minutes.
        let until = begun + call.time_left();
        let answer = if matches!(request, AdminRequest::Logs { .. }) {
            Box::pin(self.serve_logs(&head, request, until)).await
        } else {
            Box::pin(self.serve_admin(&head, request, until)).await
        };
        self.record_request_metrics(&head, kind, begun, &answer);
        answer
    }
}

/// Returns the number of reads and of changes in each Redis command of a request.
fn count_redis_keys(request: &CacheRequest) -> Vec<KeyCounts> {
    let CacheRequest::Key(KeyRequest::Run { transactions, .. }) = request else {
        return Vec::new();
    };
    transactions.iter().map(KeyCounts::new).collect()
}

fn warn_if_outcome_unknown<T>(head: &RequestHeader, call: &Call, answer: &NodeAnswer<T>) {
    if let Err(fault) = &answer.result
        && fault.effect == Effect::Unknown
    {
        tracing::warn!(
            request = format!("{:032x}", head.request_id),
            caller = %call.caller.id,
            %fault,
            "the outcome of a request is unknown"
        );
    }
}

/// Checks that a caller with a node certificate acts only in its own name and role.
fn check_certificate_identity(call: &Call, node: &str, role: Role) -> Result<(), CausedFault> {
    let Some(member) = &call.caller.admission.member else { return Ok(()) };
    if member.node == node && member.role == role {
        return Ok(());
    }
    let text = format!("the certificate of {member} is not valid for the {role} node {node}");
    Err(CausedFault::new(Code::Denied, text))
}

impl LocalCache for RoleService {
    fn hit(&self, key: &str) -> Option<Hit> {
        if let RunningRole::Cache(role) = &self.parts.role {
            role.try_read_locally(key)
        } else {
            None
        }
    }

    fn run_at_once(&self, transaction: &Transaction) -> Option<WriteResult> {
        self.parts.role.cache()?.try_run_locally(transaction)
    }

    fn count_hits(&self, hits: u64) {
        let get = CacheRequest::Key(KeyRequest::Get { keys: Vec::new(), max_stale_ms: None });
        self.parts.telemetry.metrics.record_untimed_requests(
            get.spec().kind,
            Outcome(Ok(())),
            hits,
        );
    }

    fn count_refusal(&self) {
        let kind = CacheRequest::Key(KeyRequest::Do { changes: Vec::new() }).spec().kind;
        self.parts.telemetry.metrics.record_untimed_requests(
            kind,
            Outcome(Err(Code::InvalidArgument)),
            1,
        );
    }

    fn find_key_for_scan_cursor(&self, cursor: u64) -> BoxFuture<'_, Option<Key>> {
        Box::pin(super::scan_cursors::find(&self.parts, cursor))
    }

    fn statistics(&self) -> Option<Statistics> {
        self.parts.role.cache()?.statistics()
    }

    fn blocking_pops(&self) -> Option<BlockingPops> {
        self.parts.role.cache().map(CacheRole::blocking_pops)
    }

    fn pubsub(&self) -> Option<&PubSub> {
        self.parts.role.cache().map(CacheRole::pubsub)
    }

    fn state(&self) -> Option<CacheState> {
        self.parts.role.cache().map(CacheRole::state)
    }
}

impl PeerHandler for RoleService {
    async fn hello(&self, call: Call, from: Hello) -> Result<Hello, CausedFault> {
        from.check()?;
        check_certificate_identity(&call, from.node.as_str(), from.role)?;
        self.parts.discovery.record_hello(&from);
        let me = self.own_hello().await;
        if let Some(link) = self.parts.storage.redis()
            && me.detect_store_mismatch(&from, "").is_some()
        {
            link.notify_peer_store_mismatch();
        }
        Ok(me)
    }

    async fn exits(&self, call: Call, exit: ExitReport) -> Result<(), CausedFault> {
        check_certificate_identity(
            &call,
            dsync_core::protocol::name::Name::parse("NODE_ID", &exit.node)?.as_str(),
            exit.role,
        )?;
        self.parts.discovery.handle_exit_report(exit);
        Ok(())
    }

    async fn raft(
        &self,
        call: Call,
        to: Destination,
        request: RaftCall,
    ) -> Result<RaftReply, CausedFault> {
        check_certificate_identity(&call, &call.caller.id, self.parts.me.config.role)?;
        let by = call.caller.admission.member.as_ref().map(|member| member.node.as_str());
        Box::pin(self.parts.storage.require_raft()?.handle_peer_call(by, to, request)).await
    }

    async fn cache(
        &self,
        call: Call,
        cluster: ClusterId,
        request: CacheCall,
    ) -> Result<CacheAnswer, CausedFault> {
        check_certificate_identity(&call, &call.caller.id, Role::Cache)?;
        if let RunningRole::Cache(role) = &self.parts.role {
            return Box::pin(role.handle_peer_request(cluster, request, call.deadline)).await;
        }
        let text = format!(
            "{} is not a cache node, but {} thinks it is",
            self.parts.me.name, call.caller.id
        );
        Err(CausedFault::new(Code::WrongRole, text))
    }
}
