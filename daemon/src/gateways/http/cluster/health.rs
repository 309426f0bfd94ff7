//! The doctor's health check, run by a node. All nodes are asked at the same time, and each checks its own
//! connections; nothing is written.

use std::time::{Duration, UNIX_EPOCH};

use dsync::api::{AdminReply, AdminRequest, NodeInfo, QueueReply, QueueRequest};
use dsync_core::doctor::{
    AddressSource, Dial, DialClass, DialResult, NodeObservation, Observations, QueuesObservation,
    Scope, Unanswered, diagnose, parse_check_or_family,
};
use dsync_core::format::Upgrade;
use dsync_core::node::Role;
use dsync_core::queue::{Query, QueryResult};
use dsync_core::vec_map::VecSet;
use dsync_ops::cluster::survey;
use dsync_ops::doctor::{DoctorReport, observations, work};
use dsync_ops::node::{NodeRef, NodeReply};
use dsync_ops::{Answer as _, Backend as _, Error, Result, Served};
use tokio::time::Instant;

use super::Health;
use crate::gateways::http::backend::NodeBackend;
use crate::gateways::http::context::Context;
use crate::gateways::http::reply::Reply;
use crate::task::join_few;

/// Time limit of one request to another node.
const EACH: Duration = Duration::from_millis(1_300);
/// Time between two samples of a node whose Raft state is changing, or should be.
const BETWEEN: Duration = Duration::from_millis(1_500);
/// Maximum number of queues whose jobs are counted.
const QUEUES: u32 = 100;

/// Collects the observations, and applies the rules of the doctor.
pub(super) async fn health(context: Context) -> Result<Reply> {
    let (Health { quick, skip }, backend) = (context.parameters()?, &context.backend);
    let skip = skip.iter().flat_map(|list| list.split(',')).map(|id| {
        parse_check_or_family(id)
            .map_err(|hint| Error::usage(format!("skip: unknown check {id:?}")).hint(hint))
    });
    let skip = skip.collect::<Result<Vec<_>>>()?;
    let (known, by) = (backend.nodes().await?, backend.served_by());
    let mut served = node_infos(backend, known).await;
    let unmet = unmet(&served);
    served.extend(node_infos(backend, unmet).await);
    let begun = Instant::now();
    let met = met(&served, &by);
    let views = join_few(met.iter().map(|(known, info)| view(backend, known, info)));
    let infos: Vec<&NodeInfo> = met.iter().map(|(_, info)| *info).collect();
    let (work, reach, views, queues, upgrades) = tokio::join!(
        work::observe(backend, &infos),
        join_few(served.iter().map(|one| reach(backend, one, &by))),
        views,
        async { if quick { None } else { queues(backend).await } },
        upgrades(backend, &met),
    );
    let (mut nodes, reports): (Vec<_>, Vec<_>) = views.into_iter().unzip();
    let mut exits = Vec::new();
    for ((node, info), report) in nodes.iter_mut().zip(&infos).zip(reports) {
        exits.extend(observations::add_report(node, report, info, &infos));
    }
    if nodes.iter().any(NodeObservation::needs_second_sample) {
        tokio::time::sleep_until(begun + BETWEEN).await;
        let again = join_few(met.iter().map(|(known, _)| raft(backend, known))).await;
        for (node, status) in nodes.iter_mut().zip(again) {
            node.raft.extend(status);
        }
    }

    let seen =
        Observations { reach, nodes, queues, work, upgrades, exits, ..Observations::default() };
    let report = diagnose(&seen, Scope::Cluster).without_checks(&seen, &skip);
    Ok(Reply::of(DoctorReport::of(&report).document(), by))
}

/// What each of these nodes says of itself. Unlike a survey, it keeps two nodes with one name: that is a finding.
async fn node_infos(backend: &NodeBackend, known: Vec<NodeRef>) -> Vec<NodeReply<NodeInfo>> {
    let ask = |known: NodeRef| async move {
        let route = backend.route_to(&known);
        let served = backend.admin_within(&route, AdminRequest::NodeInfo, survey::EACH).await;
        let answer = served.and_then(|Served { reply, by }| {
            if let AdminReply::Node(info) = reply { Ok(*info) } else { Err(Error::unexpected(&by)) }
        });
        NodeReply { known, answer: answer.map_err(Error::into_fault) }
    };
    join_few(known.into_iter().map(ask)).await
}

/// Configured addresses at which no node was found yet: the directory has only one node of each name.
fn unmet(served: &[NodeReply<NodeInfo>]) -> Vec<NodeRef> {
    let infos = served.iter().filter_map(|one| one.answer.as_ref().ok());
    let listed: VecSet<&String> =
        infos.flat_map(|info| &info.peers).map(|peer| &peer.address).collect();
    let is_it = |one: &NodeReply<NodeInfo>, address: &String| match &one.answer {
        Ok(info) => info.address == *address,
        Err(_) => one.known.address == *address,
    };
    let is_known = |address: &String| served.iter().any(|one| is_it(one, address));
    let unmet = listed.into_iter().filter(|address| !is_known(address));
    unmet.map(|address| NodeRef { node: None, role: None, address: address.clone() }).collect()
}

/// The nodes that answered, each once, beginning with this one. Those that only greeted the cluster
/// are left out.
fn met<'a>(served: &'a [NodeReply<NodeInfo>], by: &str) -> Vec<(&'a NodeRef, &'a NodeInfo)> {
    let run = |info: &NodeInfo| (info.node.clone(), info.role, info.incarnation, info.pid);
    let answers = served.iter().filter_map(|one| Some((&one.known, one.answer.as_ref().ok()?)));
    let (first, others): (Vec<_>, Vec<_>) = answers.partition(|(_, info)| info.node == by);
    let mut met: Vec<(&NodeRef, &NodeInfo)> = Vec::new();
    for (known, info) in first.into_iter().chain(others) {
        let infos: Vec<&NodeInfo> = met.iter().map(|(_, info)| *info).collect();
        let is_known = infos.iter().any(|one| run(one) == run(info));
        if !is_known && !observations::is_stranger(&infos, info) {
            met.push((known, info));
        }
    }
    met
}

/// A node's reply, if it comes in time.
async fn ask(backend: &NodeBackend, known: &NodeRef, request: AdminRequest) -> Option<AdminReply> {
    let target = backend.route_to(known).admin_target();
    let served = backend.send_to(target, request, Instant::now() + EACH).await;
    Some(served.ok()?.reply)
}

/// How a node is reached from this one.
async fn reach(backend: &NodeBackend, one: &NodeReply<NodeInfo>, by: &str) -> DialResult {
    let NodeRef { node, role, address } = one.known.clone();
    let dial = match &one.answer {
        Ok(info) => {
            Dial { class: DialClass::Ok, detail: String::new(), node: Some(info.node.clone()) }
        }
        Err(fault) => {
            let request = AdminRequest::DialCheck { address: address.clone() };
            let served = backend.send_to(None, request, Instant::now() + EACH).await;
            let dial = match served.map(|served| served.reply) {
                Ok(AdminReply::Dial(report)) => observations::dial(report),
                // Only admins may make a node dial an address.
                _ => None,
            };
            dial.unwrap_or_else(|| {
                let detail = fault.message.clone();
                Dial { class: DialClass::Silent, detail, node: None }
            })
        }
    };
    let silence = one.answer.as_ref().err();
    let silence = silence
        .map(|fault| Unanswered { through: Some(by.to_owned()), why: fault.message.clone() });
    DialResult { address, listed: AddressSource::Told, node, role, dial, silence }
}

async fn raft(
    backend: &NodeBackend,
    known: &NodeRef,
) -> Option<dsync_core::doctor::RaftObservation> {
    let reply = ask(backend, known, AdminRequest::RaftStatus).await?;
    if let AdminReply::Raft(status) = reply { Some(observations::raft(*status)) } else { None }
}

/// Collects the doctor's observations of one node, along with the node's own report.
async fn view(
    backend: &NodeBackend,
    known: &NodeRef,
    info: &NodeInfo,
) -> (NodeObservation, Option<AdminReply>) {
    let mut node = observations::node(&known.address, info);
    let dial = |address: &String| {
        let address = address.clone();
        async move {
            let request = AdminRequest::DialCheck { address: address.clone() };
            let reply = ask(backend, known, request).await?;
            let AdminReply::Dial(report) = reply else { return None };
            Some((address, observations::dial(report)?))
        }
    };
    let addresses: Vec<String> = info.peers.iter().map(|peer| peer.address.clone()).collect();
    let sent = wall_ms();
    let around = async {
        let request = AdminRequest::Surroundings { writes: false };
        (ask(backend, known, request).await, wall_ms())
    };
    let (dials, raft, (around, answered), report) = tokio::join!(
        join_few(addresses.iter().map(dial)),
        raft(backend, known),
        around,
        ask(backend, known, AdminRequest::Report),
    );
    node.dials = dials.into_iter().flatten().collect();
    node.raft.extend(raft);
    if let Some(AdminReply::Surroundings(around)) = around {
        observations::around(&mut node, *around, sent, answered);
    }
    (node, report)
}

fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// Counts the jobs of the first queues.
async fn queues(backend: &NodeBackend) -> Option<QueuesObservation> {
    let until = Instant::now() + EACH;
    let head = dsync::api::RequestHeader { request_id: backend.id, hops: 0, target: None };
    let look = async |query: Query| {
        let served = backend.node.ask(QueueRequest::Read(query), &head, until).await;
        match served.ok()?.reply {
            QueueReply::Seen { seen, .. } => Some(seen),
            QueueReply::Outcome { .. }
            | QueueReply::Ring(_)
            | QueueReply::Explained(_)
            | QueueReply::Schedule(_)
            | QueueReply::AckedAndPopped(..)
            | QueueReply::Clock { .. } => None,
        }
    };
    let page = Query::Queues { prefix: String::new(), after: None, limit: QUEUES };
    let QueryResult::Queues { items, more } = look(page).await? else { return None };
    let mut seen = QueuesObservation { more, ..QueuesObservation::default() };
    for queue in items.into_iter().map(|stats| stats.queue) {
        let Some(QueryResult::Audit(found)) = look(Query::Audit { queue: queue.clone() }).await
        else {
            seen.late = Some(queue);
            break;
        };
        seen.audited += 1;
        if !found.is_empty() {
            seen.findings.push((queue, found));
        }
    }
    Some(seen)
}

/// How far each role is with an upgrade.
async fn upgrades(backend: &NodeBackend, met: &[(&NodeRef, &NodeInfo)]) -> Vec<Upgrade> {
    let of_role = async |role| {
        for (known, _) in met.iter().filter(|(_, info)| info.role == role) {
            if let Some(AdminReply::Formats(upgrade)) =
                ask(backend, known, AdminRequest::Formats).await
            {
                return Some(*upgrade);
            }
        }
        None
    };
    let all = join_few([Role::Lock, Role::Queue, Role::Cache].map(of_role)).await;
    all.into_iter().flatten().collect()
}
