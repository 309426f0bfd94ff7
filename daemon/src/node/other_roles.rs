//! Forwards requests to the nodes of other roles, and keeps in DATA_DIR which clusters those are.

use std::io;
use std::path::Path;

use dsync::api::{AdminReply, NodeAnswer, RequestHeader, ServiceRequest};
use dsync_core::config::NodeConfig;
use dsync_core::doctor::Problem;
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use dsync_core::node::{Clusters, Role, Way};
use dsync_core::{Code, Effect};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::NodeService;
use crate::cluster::directory::Nodes;
use crate::raft::fs::{Fs, read_all, replace};
use crate::task::join_few;

/// Maximum number of nodes of another role that are tried for one request.
const ELSEWHERE_MAX: usize = 5;
const FILE: &str = "clusters";

/// What the file in DATA_DIR has.
#[derive(Debug)]
pub struct ServedFile {
    text: Mutex<String>,
    /// Locked by the request that looks for the clusters of a role.
    choosing: tokio::sync::Mutex<()>,
}

impl ServedFile {
    /// Reads it into `nodes`. Without it, the node is like a new one.
    pub fn load(fs: &dyn Fs, config: &NodeConfig, nodes: &Nodes) -> Self {
        let path = Path::new(&config.data_dir).join(FILE);
        match read_all(fs, &path).map(|bytes| Clusters::decode(&String::from_utf8_lossy(&bytes))) {
            Ok(Some(read)) => nodes.clusters(|all, _| *all = read),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(None) | Err(_) => tracing::warn!(
                "{} cannot be read: this node serves the first cluster of each role that it meets",
                path.display()
            ),
        }
        Self { text: Mutex::new(nodes.clusters(|all, _| all.encode())), choosing: <_>::default() }
    }
}

impl NodeService {
    /// The roles that this process does not have.
    pub(super) fn other_roles(&self) -> impl Iterator<Item = Role> {
        let config = &self.parts.me.config;
        Role::ALL.into_iter().filter(|role| *role != config.role && !config.has_all_roles)
    }

    fn may_choose(&self) -> bool {
        self.parts.storage.format().is_none_or(|format| format.has(Rule::ServedClusters))
    }

    /// Follows the clusters of the other roles, and stores them if they have changed, which blocks.
    pub(super) fn settle_clusters(&self) -> io::Result<()> {
        let (parts, may_choose) = (&*self.parts, self.may_choose());
        let mut stored = parts.served.text.lock();
        let text = parts.nodes.clusters(|all, now| {
            self.other_roles().for_each(|role| all.settle(now, role, may_choose));
            all.encode()
        });
        if text != *stored {
            let dir = Path::new(&parts.me.config.data_dir);
            parts.fs.create_dir_all(dir)?;
            replace(&*parts.fs, dir, FILE, text.as_bytes())?;
            *stored = text;
        }
        Ok(())
    }

    /// The addresses to try for a role, in order.
    async fn addresses_of(&self, role: Role) -> Vec<String> {
        let (nodes, may_choose) = (&self.parts.nodes, self.may_choose());
        let way = || nodes.clusters(|all, now| (all.served(role), all.way(now, role, may_choose)));
        let mut found = way();
        if may_choose && matches!(found, (None, Way::Voters(_))) {
            let _turn = self.parts.served.choosing.lock().await;
            Box::pin(self.greet_told_of()).await;
            // Before its first request. If that fails, the next round of greetings tries again.
            drop(self.settle_clusters());
            found = way();
        }
        match found {
            (_, Way::Anyone) => nodes.of_role(role).into_iter().map(|node| node.address).collect(),
            (_, Way::Voters(addresses)) => addresses,
        }
    }

    /// Forwards a request to a node of another role: the first one that can be reached.
    pub(super) async fn elsewhere<R: ServiceRequest>(
        &self,
        role: Role,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> NodeAnswer<R::Reply> {
        let (forwarder, mut last) = (&self.parts.forwarder, None);
        for address in self.addresses_of(role).await.iter().take(ELSEWHERE_MAX) {
            let left = until.saturating_duration_since(Instant::now());
            // A dead node that does not answer must leave time to try another one.
            match forwarder.forward_request(address, head, request.clone(), until - left / 10).await
            {
                Ok(answer) => return answer,
                Err(fault) if fault.retryable && fault.effect == Effect::None => last = Some(fault),
                Err(fault) => return forwarder.answer(Err(fault)),
            }
        }
        forwarder.answer(Err(self.unreached(role, last)))
    }

    /// Why no node of that role was reached. `last`: the error of the last attempt.
    fn unreached(&self, role: Role, last: Option<Fault>) -> Fault {
        let (me, config, nodes) = (&self.parts.me.name, &self.parts.me.config, &self.parts.nodes);
        if let Some(Problem { what, .. }) = nodes.clusters(|all, now| all.split(now, role, None)) {
            let fix = what.fix.unwrap_or_default();
            return Fault::unavailable(format!(
                "{me} forwards no {role} request: {}",
                what.summary
            ))
            .hint(fix.action);
        }
        if let Some(last) = last {
            return last;
        }
        if let Some(cluster) = nodes.clusters(|all, _| all.served(role)) {
            return Fault::unavailable(format!(
                "{me} knows no voter of its {role} cluster {cluster}"
            ));
        }
        let unheard =
            config.seeds().filter(|address| nodes.clusters(|all, _| all.at(address).is_none()));
        let tried: Vec<&str> = config.cluster.iter().chain(unheard).map(String::as_str).collect();
        if tried.is_empty() {
            let (own, key) =
                (config.role, if config.joins() { "JOIN" } else { "CLUSTER_ADDRESSES" });
            let text = format!("{me} is a {own} node and has no address of a {role} node");
            let hint =
                format!("add a {role} node to its {key}, or use a {role} node as the endpoint");
            return Fault::new(Code::WrongRole, text).hint(hint);
        }
        Fault::unavailable(format!(
            "{me} has not connected to any {role} node yet; it tries {}",
            tried.join(", ")
        ))
    }

    /// Serves the only cluster of that role that runs, from now on.
    pub(super) async fn accept(&self, role: Role) -> Result<AdminReply, Fault> {
        let parts = &*self.parts;
        if role == parts.me.config.role {
            let text =
                format!("{} is a {role} node itself, and never changes its cluster", parts.me.name);
            return Err(Fault::new(Code::WrongRole, text));
        }
        // A node that was stopped a moment ago must not count.
        let (me, heard) = (self.hello_of_mine().await, parts.nodes.running(role));
        let again = join_few(heard.iter().map(|(one, _)| parts.greeter.meet(&one.address, &me)));
        let (answers, _) = tokio::join!(again, self.greet());
        self.greet_told_of().await;
        let (cluster, is_new) = parts.nodes.clusters(|all, now| {
            answers
                .iter()
                .filter(|answer| answer.hello.is_err())
                .for_each(|answer| all.miss(&answer.address));
            all.accept(now, role)
        })?;
        self.settle_clusters().map_err(|error| {
            Fault::new(Code::Internal, format!("cannot store that in DATA_DIR: {error}"))
        })?;
        let when = if is_new { "from now on" } else { "as before" };
        Ok(AdminReply::Done(format!("serves the {role} cluster {cluster} {when}")))
    }

    /// A failure for each role of which this node has met two clusters.
    pub(super) fn splits(&self) -> Vec<Problem> {
        let (nodes, own) = (&self.parts.nodes, self.parts.me.config.role);
        nodes.clusters(|all, now| {
            let of_others = self.other_roles().filter_map(|role| all.split(now, role, None));
            all.split(now, own, nodes.own_cluster()).into_iter().chain(of_others).collect()
        })
    }

    /// With `JOIN`, no list says that a role is missed if all its nodes are down.
    pub(super) fn silent_roles(&self) -> Vec<Problem> {
        let parts = &*self.parts;
        let silent = |role| {
            let voters: Vec<String> =
                parts.nodes.clusters(|all, _| all.served_voters(role).cloned().collect());
            let was_tried = voters.iter().all(|address| parts.greeter.has_tried(address));
            (!voters.is_empty() && was_tried && parts.nodes.running(role).is_empty()).then(|| {
                let what =
                    format!("no {role} node answers it; the voters were at {}", voters.join(", "));
                Problem::failure("DS-WRITE-006", what).fix(format!("start the {role} nodes"))
            })
        };
        self.other_roles().filter(|_| parts.me.config.joins()).filter_map(silent).collect()
    }
}
