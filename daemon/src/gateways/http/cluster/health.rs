//! The doctor's health check, run by a node. All nodes are asked at the same time, and each checks its own
//! connections; nothing is written.

use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{AdminReply, AdminRequest, NodeInfo, QueueReply, QueueRequest, RequestHeader};
use dsync_core::Fault;
use dsync_core::collections::vec_map::VecSet;
use dsync_core::problem::DialClass;
use dsync_core::queue::{Query, QueryResult};
use dsync_doctor::{
    AddressSource, Dial, DialResult, Observations, Scope, Unanswered, diagnose,
    parse_check_or_family,
};
use dsync_ops::cluster::survey;
use dsync_ops::doctor::collect::{self, Examinee, FORWARDED_TIMEOUT, NodeSamples};
use dsync_ops::doctor::{DoctorReport, observations, work};
use dsync_ops::node::{NodeRef, NodeReply};
use dsync_ops::{Answer as _, Backend as _, Error, Result, Served};
use tokio::time::Instant;

use super::Health;
use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::context::Context;
use crate::gateways::http::reply::Reply;
use crate::task::join_few;

/// Collects the observations, and applies the rules of the doctor.
pub(super) async fn health(context: Context) -> Result<Reply> {
    let Health { quick, skip } = context.parameters()?;
    let backend = &context.backend;
    let skip = skip.iter().flat_map(|list| list.split(',')).map(|id| {
        parse_check_or_family(id)
            .map_err(|hint| Error::usage(format!("skip: unknown check {id:?}")).hint(hint))
    });
    let skip = skip.collect::<Result<Vec<_>>>()?;
    let known = backend.nodes().await?;
    let by = backend.served_by();
    let mut served = node_infos(backend, known).await;
    let unmet = unvisited_addresses(&served);
    served.extend(node_infos(backend, unmet).await);
    let met = answering_members(&served, &by);
    let members: Vec<_> = met.iter().map(|(known, info)| Member { backend, known, info }).collect();
    let infos: Vec<&NodeInfo> = met.iter().map(|(_, info)| *info).collect();
    let (work, reach, mut samples, queues, upgrades, usage) = tokio::join!(
        work::find_stuck_work(backend, &infos),
        join_few(served.iter().map(|one| check_reachability(backend, one, &by))),
        NodeSamples::observe_nodes(&members, false),
        async { if quick { None } else { collect::audit_queues(&members).await } },
        collect::fetch_upgrades(&members),
        collect::fetch_usage(&members),
    );
    samples.add_second_sample(samples.take_second_sample(&members).await);
    let NodeSamples { nodes, exits, .. } = samples;
    let seen = Observations {
        reach,
        nodes,
        queues,
        work,
        upgrades,
        exits,
        usage,
        ..Observations::default()
    };
    let report = diagnose(&seen, Scope::Cluster).without_checks(&seen, &skip);
    Ok(Reply::from_document(DoctorReport::from_report(&report).document(), by))
}

/// Fetches the `NodeInfo` of each node. Unlike a survey, this keeps both of two nodes with the same
/// name, because the doctor reports duplicates.
async fn node_infos(backend: &HttpBackend, known: Vec<NodeRef>) -> Vec<NodeReply<NodeInfo>> {
    let ask = |known: NodeRef| async move {
        let route = backend.route_to(&known);
        let served = backend.admin_within(&route, AdminRequest::NodeInfo, survey::EACH).await;
        let answer = served.and_then(|Served { reply, by }| {
            if let AdminReply::Node(info) = reply {
                Ok(*info)
            } else {
                Err(Error::unexpected_reply(&by))
            }
        });
        NodeReply { known, answer: answer.map_err(Error::into_fault) }
    };
    join_few(known.into_iter().map(ask)).await
}

/// Returns the configured addresses at which no node has been found yet. The directory can miss
/// them, because it holds only one node per name.
fn unvisited_addresses(served: &[NodeReply<NodeInfo>]) -> Vec<NodeRef> {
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

/// Returns the nodes that answered, without duplicates and with this node first. Nodes that have
/// only sent hellos to the cluster are omitted.
fn answering_members<'a>(
    served: &'a [NodeReply<NodeInfo>],
    by: &str,
) -> Vec<(&'a NodeRef, &'a NodeInfo)> {
    let run = |info: &NodeInfo| (info.node.clone(), info.role, info.incarnation, info.pid);
    let answers = served.iter().filter_map(|one| Some((&one.known, one.answer.as_ref().ok()?)));
    let (first, others): (Vec<_>, Vec<_>) = answers.partition(|(_, info)| info.node == by);
    let mut met: Vec<(&NodeRef, &NodeInfo)> = Vec::new();
    for (known, info) in first.into_iter().chain(others) {
        let infos: Vec<&NodeInfo> = met.iter().map(|(_, info)| *info).collect();
        let is_known = infos.iter().any(|one| run(one) == run(info));
        if !is_known && !observations::is_foreign_node(&infos, info) {
            met.push((known, info));
        }
    }
    met
}

/// Reports whether this node can reach another node, and if not, why.
async fn check_reachability(
    backend: &HttpBackend,
    one: &NodeReply<NodeInfo>,
    by: &str,
) -> DialResult {
    let NodeRef { node, role, address } = one.known.clone();
    let dial = match &one.answer {
        Ok(info) => {
            Dial { class: DialClass::Ok, detail: String::new(), node: Some(info.node.clone()) }
        }
        Err(fault) => {
            let request = AdminRequest::DialCheck { address: address.clone() };
            let served = backend.send_to(None, request, Instant::now() + FORWARDED_TIMEOUT).await;
            let dial = match served.map(|served| served.reply) {
                Ok(AdminReply::Dial(report)) => observations::convert_dial_report(report),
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

/// A node that has answered, wrapped as an `Examinee` for the doctor's collector.
struct Member<'a> {
    backend: &'a HttpBackend,
    known: &'a NodeRef,
    info: &'a NodeInfo,
}

#[async_trait]
impl Examinee for Member<'_> {
    fn info(&self) -> &NodeInfo {
        self.info
    }

    fn address(&self) -> &str {
        &self.known.address
    }

    /// Always uses the longer timeout, because this node forwards the request.
    async fn ask(
        &self,
        request: AdminRequest,
        _: Duration,
    ) -> std::result::Result<AdminReply, Fault> {
        let target = self.backend.route_to(self.known).admin_target();
        let served =
            self.backend.send_to(target, request, Instant::now() + FORWARDED_TIMEOUT).await;
        served.map(|served| served.reply).map_err(Error::into_fault)
    }

    async fn query(&self, query: Query, timeout: Duration) -> Option<QueryResult> {
        let head = RequestHeader { request_id: self.backend.id, ..RequestHeader::default() };
        let served =
            self.backend.node.ask(QueueRequest::Read(query), &head, Instant::now() + timeout);
        if let QueueReply::Seen { seen, .. } = served.await.ok()?.reply { Some(seen) } else { None }
    }
}
