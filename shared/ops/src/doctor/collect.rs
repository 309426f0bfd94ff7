//! Collects the observations of the nodes that have answered, for both `dsctl` and HTTP.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{AdminReply, AdminRequest, NodeEnvironment, NodeInfo};
use dsync_core::compat::format::Upgrade;
use dsync_core::node::Role;
use dsync_core::problem::{ExitReport, NodeReport};
use dsync_core::queue::{Query, QueryResult};
use dsync_core::work::usage::UsageReport;
use dsync_core::{Code, Fault};
use dsync_doctor::{Dial, NodeObservation, QueuesObservation, RaftObservation};
use futures::future::join_all;
use tokio::time::Instant;

use super::observations;
use crate::human;

/// Timeout of a request that a node answers by itself.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a request for which a node may need up to a second to ask another one.
pub const FORWARDED_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Time between two samples of a node's Raft state, which show whether it makes progress.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1_500);
/// Maximum number of queues whose jobs are counted.
const AUDITED_QUEUES_MAX: u32 = 100;

/// A reachable node, in one of its roles, to which the doctor can send further requests.
#[async_trait]
pub trait Examinee: Sync {
    /// Returns the information that the node reported about itself.
    fn info(&self) -> &NodeInfo;

    /// Returns the address at which the node answered.
    fn address(&self) -> &str;

    /// Sends an admin request to the node.
    async fn ask(&self, request: AdminRequest, timeout: Duration) -> Result<AdminReply, Fault>;

    /// Sends a query about queues. Returns `None` if it fails.
    async fn query(&self, query: Query, timeout: Duration) -> Option<QueryResult>;
}

/// The observations of several nodes, in the order in which the nodes were given.
#[derive(Debug)]
pub struct NodeSamples {
    /// The observation of each node.
    pub nodes: Vec<NodeObservation>,
    /// The exit reports that the observed nodes have about other nodes.
    pub exits: Vec<ExitReport>,
    taken: Instant,
}

impl NodeSamples {
    /// Observes all nodes in parallel. With `writes`, they also test a write to their Redis.
    pub async fn observe_nodes(examinees: &[impl Examinee], writes: bool) -> Self {
        let taken = Instant::now();
        let views = join_all(examinees.iter().map(|one| observe(one, writes))).await;
        let (mut nodes, reports): (Vec<_>, Vec<_>) = views.into_iter().unzip();
        let infos: Vec<&NodeInfo> = examinees.iter().map(Examinee::info).collect();
        let mut exits = Vec::new();
        for ((node, info), report) in nodes.iter_mut().zip(&infos).zip(reports) {
            exits.extend(observations::add_report(node, report, info, &infos));
        }
        Self { nodes, exits, taken }
    }

    /// Samples the Raft state of each node again, if a second sample is needed to tell whether a
    /// node is stuck. Pass the result to [`Self::add_second_sample`].
    pub async fn take_second_sample(
        &self,
        examinees: &[impl Examinee],
    ) -> Vec<Option<RaftObservation>> {
        if !self.nodes.iter().any(NodeObservation::needs_second_sample) {
            return Vec::new();
        }
        tokio::time::sleep_until(self.taken + SAMPLE_INTERVAL).await;
        join_all(examinees.iter().map(|one| sample_raft(one))).await
    }

    /// Adds the result of [`Self::take_second_sample`].
    pub fn add_second_sample(&mut self, sample: Vec<Option<RaftObservation>>) {
        for (node, raft) in self.nodes.iter_mut().zip(sample) {
            node.raft.extend(raft);
        }
    }
}

/// Returns the observation of one node, and its own report if it arrives in time.
async fn observe(examinee: &dyn Examinee, writes: bool) -> (NodeObservation, Option<NodeReport>) {
    let mut node = observations::node(examinee.address(), examinee.info());
    let dials = examinee.info().peers.iter().map(|peer| check_connection(examinee, &peer.address));
    let wall_ms = || human::millis(human::since_1970());
    let asked = wall_ms();
    let (dials, raft, (environment, answered), report) = tokio::join!(
        join_all(dials),
        sample_raft(examinee),
        async { (fetch_environment(examinee, writes).await, wall_ms()) },
        examinee.ask(AdminRequest::Report, FORWARDED_TIMEOUT),
    );
    node.dials = dials.into_iter().flatten().collect();
    node.raft.extend(raft);
    match environment {
        Ok(environment) => observations::add_environment(&mut node, environment, asked, answered),
        Err(code) => node.is_restricted = code == Code::Denied,
    }
    (node, if let Ok(AdminReply::Report(report)) = report { Some(*report) } else { None })
}

async fn check_connection(examinee: &dyn Examinee, address: &str) -> Option<(String, Dial)> {
    let request = AdminRequest::DialCheck { address: address.to_owned() };
    let AdminReply::Dial(report) = examinee.ask(request, FORWARDED_TIMEOUT).await.ok()? else {
        return None;
    };
    Some((address.to_owned(), observations::convert_dial_report(report)?))
}

async fn sample_raft(examinee: &dyn Examinee) -> Option<RaftObservation> {
    let reply = examinee.ask(AdminRequest::RaftStatus, REQUEST_TIMEOUT).await.ok()?;
    if let AdminReply::Raft(status) = reply { Some(observations::raft(*status)) } else { None }
}

async fn fetch_environment(examinee: &dyn Examinee, writes: bool) -> Result<NodeEnvironment, Code> {
    let ask = |writes| examinee.ask(AdminRequest::Surroundings { writes }, FORWARDED_TIMEOUT);
    let mut reply = ask(writes).await;
    // A read-only caller may not run the write test, so retry without it.
    if writes && reply.as_ref().is_err_and(|fault| fault.code == Code::Denied) {
        reply = ask(false).await;
    }
    let AdminReply::Surroundings(environment) = reply.map_err(|fault| fault.code)? else {
        return Err(Code::Internal);
    };
    Ok(*environment)
}

/// Returns the largest users of the cluster, as far as the caller may see them.
pub async fn fetch_usage(examinees: &[impl Examinee]) -> UsageReport {
    let mut addresses = BTreeSet::new();
    let processes = examinees.iter().filter(|one| addresses.insert(one.address()));
    let replies =
        join_all(processes.map(|one| one.ask(AdminRequest::Usage, REQUEST_TIMEOUT))).await;
    UsageReport::combine(replies.into_iter().filter_map(|reply| {
        if let Ok(AdminReply::Usage(report)) = reply { Some(*report) } else { None }
    }))
}

/// Returns the progress of the upgrade for each role.
pub async fn fetch_upgrades(examinees: &[impl Examinee]) -> Vec<Upgrade> {
    let all = join_all(Role::ALL.map(|role| fetch_role_upgrade(examinees, role))).await;
    all.into_iter().flatten().collect()
}

async fn fetch_role_upgrade(examinees: &[impl Examinee], role: Role) -> Option<Upgrade> {
    for one in examinees {
        if one.info().role == role
            && let Ok(AdminReply::Formats(upgrade)) =
                one.ask(AdminRequest::Formats, REQUEST_TIMEOUT).await
        {
            return Some(*upgrade);
        }
    }
    None
}

/// Checks that the counters of the first queues match their jobs. Stops after one second.
pub async fn audit_queues(examinees: &[impl Examinee]) -> Option<QueuesObservation> {
    let serves = |info: &NodeInfo| info.role == Role::Queue && info.state == "serving";
    let examinee = examinees.iter().find(|one| serves(one.info()))?;
    let until = Instant::now() + REQUEST_TIMEOUT;
    let page = Query::Queues { prefix: String::new(), after: None, limit: AUDITED_QUEUES_MAX };
    let QueryResult::Queues { items, more } = examinee.query(page, REQUEST_TIMEOUT).await? else {
        return None;
    };
    let mut observed = QueuesObservation { more, ..QueuesObservation::default() };
    for stats in items {
        let queue = stats.queue;
        let left = until.saturating_duration_since(Instant::now());
        let audit = examinee.query(Query::Audit { queue: queue.clone() }, left).await;
        let Some(QueryResult::Audit(found)) = audit else {
            observed.late = Some(queue);
            break;
        };
        observed.audited += 1;
        if !found.is_empty() {
            observed.findings.push((queue, found));
        }
    }
    Some(observed)
}
