//! Forwards requests to the nodes of other roles, and records in DATA_DIR which cluster is used for
//! each role.

use std::io;
use std::path::Path;

use dsync::api::{AdminReply, NodeAnswer, RequestHeader, ServiceRequest};
use dsync_core::config::NodeConfig;
use dsync_core::node::{Clusters, Role, Route};
use dsync_core::problem::{CheckId, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::RoleService;
use crate::cluster::directory::Nodes;
use crate::raft::storage::fs::{Fs, read_all, replace_file_atomically};
use crate::task::join_few;

/// Maximum number of nodes of another role that are tried for one request.
const FORWARD_ATTEMPTS_MAX: usize = 5;
const FILE: &str = "clusters";

/// The contents of the file in DATA_DIR that records which cluster is used for each other role.
#[derive(Debug)]
pub struct ServedFile {
    text: Mutex<String>,
    /// Held while a request discovers and chooses the cluster for a role.
    choosing: tokio::sync::Mutex<()>,
}

impl ServedFile {
    /// Loads the file into `nodes`. If it is missing or unreadable, no cluster has been chosen yet.
    pub fn load(fs: &dyn Fs, config: &NodeConfig, nodes: &Nodes) -> Self {
        let path = Path::new(&config.data_dir).join(FILE);
        match read_all(fs, &path).map(|bytes| Clusters::decode(&String::from_utf8_lossy(&bytes))) {
            Ok(Some(read)) => nodes.with_clusters(|all, _| *all = read),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(None) | Err(_) => tracing::warn!(
                "{} cannot be read: this node will use the first cluster that it finds for each role",
                path.display()
            ),
        }
        Self {
            text: Mutex::new(nodes.with_clusters(|all, _| all.encode())),
            choosing: <_>::default(),
        }
    }
}

impl RoleService {
    /// Returns the roles that this process does not have.
    pub(super) fn other_roles(&self) -> impl Iterator<Item = Role> {
        let config = &self.parts.me.config;
        Role::ALL.into_iter().filter(|role| *role != config.role && !config.has_all_roles)
    }

    /// Updates the cluster used for each other role, and saves any change with blocking I/O.
    pub(super) fn update_forwarding_targets(&self) -> io::Result<()> {
        let parts = &*self.parts;
        let mut stored = parts.served.text.lock();
        let text = parts.nodes.with_clusters(|all, now| {
            self.other_roles().for_each(|role| all.refresh(now, role));
            all.encode()
        });
        if text != *stored {
            let dir = Path::new(&parts.me.config.data_dir);
            parts.fs.create_dir_all(dir)?;
            replace_file_atomically(&*parts.fs, dir, FILE, text.as_bytes())?;
            *stored = text;
        }
        Ok(())
    }

    /// Returns the addresses to try for a request to `role`, in order.
    async fn addresses_of(&self, role: Role) -> Vec<String> {
        let nodes = &self.parts.nodes;
        let way =
            || nodes.with_clusters(|all, now| (all.chosen_cluster(role), all.route_for(now, role)));
        let mut found = way();
        if matches!(found, (None, Route::Voters(_))) {
            let _turn = self.parts.served.choosing.lock().await;
            Box::pin(self.contact_untried_addresses()).await;
            // Save the chosen cluster before sending it the first request. If saving fails, the
            // next discovery round retries.
            drop(self.update_forwarding_targets());
            found = way();
        }
        match found {
            (_, Route::Anyone) => {
                nodes.nodes_with_role(role).into_iter().map(|node| node.address).collect()
            }
            (_, Route::Voters(addresses)) => addresses,
        }
    }

    /// Forwards a request to a node of another role: the first one that can be reached.
    pub(super) async fn forward_to_role<R: ServiceRequest>(
        &self,
        role: Role,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> NodeAnswer<R::Reply> {
        let forwarder = &self.parts.forwarder;
        let mut last = None;
        for address in self.addresses_of(role).await.iter().take(FORWARD_ATTEMPTS_MAX) {
            let left = until.saturating_duration_since(Instant::now());
            // Reserve a tenth of the remaining time to try another node if this one does not
            // answer.
            match forwarder.forward_request(address, head, request.clone(), until - left / 10).await
            {
                Ok(answer) => return answer,
                Err(fault) if fault.retryable && fault.effect == Effect::None => last = Some(fault),
                Err(fault) => return forwarder.wrap_local_result(Err(fault)),
            }
        }
        forwarder.wrap_local_result(Err(self.unreachable_role_fault(role, last)))
    }

    /// Builds the error for a request that reached no node of `role`. `last` is the error of the
    /// last attempt, if any.
    fn unreachable_role_fault(&self, role: Role, last: Option<CausedFault>) -> CausedFault {
        let me = &self.parts.me.name;
        let config = &self.parts.me.config;
        let nodes = &self.parts.nodes;
        if let Some(Problem { what, .. }) =
            nodes.with_clusters(|all, now| all.detect_multiple_clusters(now, role, None))
        {
            let fix = what.fix.unwrap_or_default();
            return CausedFault::unavailable(format!(
                "{me} cannot forward {role} requests: {}",
                what.summary
            ))
            .hint(fix.action);
        }
        if let Some(last) = last {
            return last;
        }
        if let Some(cluster) = nodes.with_clusters(|all, _| all.chosen_cluster(role)) {
            return CausedFault::unavailable(format!(
                "{me} does not know any voter of its {role} cluster {cluster}"
            ));
        }
        let unheard = config
            .seed_addresses()
            .filter(|address| nodes.with_clusters(|all, _| all.at(address).is_none()));
        let tried: Vec<&str> = config.cluster.iter().chain(unheard).map(String::as_str).collect();
        if tried.is_empty() {
            let own = config.role;
            let key = if config.has_join_addresses() { "JOIN" } else { "CLUSTER_ADDRESSES" };
            let text = format!("{me} is a {own} node and has no address of a {role} node");
            let hint =
                format!("add a {role} node to its {key}, or use a {role} node as the endpoint");
            return CausedFault::new(Code::WrongRole, text).hint(hint);
        }
        CausedFault::unavailable(format!(
            "{me} has not connected to any {role} node yet; it tries {}",
            tried.join(", ")
        ))
    }

    /// Switches this node to forward `role` requests to the only running cluster of that role.
    pub(super) async fn route_role_to_running_cluster(
        &self,
        role: Role,
    ) -> Result<AdminReply, CausedFault> {
        let parts = &*self.parts;
        if role == parts.me.config.role {
            let text =
                format!("{} is a {role} node itself, and never changes its cluster", parts.me.name);
            return Err(CausedFault::new(Code::WrongRole, text));
        }
        // Contact the nodes again, so that one that has just stopped does not count as running.
        let me = self.own_hello().await;
        let heard = parts.nodes.running_nodes(role);
        let again = join_few(
            heard.iter().map(|(one, _)| parts.discovery.exchange_hellos_once(&one.address, &me)),
        );
        let (answers, _) = tokio::join!(again, self.send_hellos());
        self.contact_untried_addresses().await;
        let (cluster, is_new) = parts.nodes.with_clusters(|all, now| {
            answers
                .iter()
                .filter(|answer| answer.hello.is_err())
                .for_each(|answer| all.record_no_response(&answer.address));
            all.accept_running_cluster(now, role)
        })?;
        self.update_forwarding_targets().map_err(|error| {
            CausedFault::new(
                Code::Internal,
                format!("cannot save the accepted cluster in DATA_DIR: {error}"),
            )
        })?;
        let when = if is_new { "from now on" } else { "as before" };
        Ok(AdminReply::Done(format!("serves the {role} cluster {cluster} {when}")))
    }

    /// Returns a failure for each role for which this node knows of more than one cluster.
    pub(super) fn split_cluster_problems(&self) -> Vec<Problem> {
        let nodes = &self.parts.nodes;
        let own = self.parts.me.config.role;
        nodes.with_clusters(|all, now| {
            let of_others =
                self.other_roles().filter_map(|role| all.detect_multiple_clusters(now, role, None));
            all.detect_multiple_clusters(now, own, nodes.own_cluster())
                .into_iter()
                .chain(of_others)
                .collect()
        })
    }

    /// Returns a failure for each other role that has known voters but no node that answers. This
    /// is only needed with `JOIN`, where no configured list shows that the role is missing.
    pub(super) fn unreachable_role_problems(&self) -> Vec<Problem> {
        let parts = &*self.parts;
        let silent = |role| {
            let voters: Vec<String> = parts
                .nodes
                .with_clusters(|all, _| all.chosen_cluster_voters(role).cloned().collect());
            let was_tried =
                voters.iter().all(|address| parts.discovery.has_attempted_hello(address));
            (!voters.is_empty() && was_tried && parts.nodes.running_nodes(role).is_empty()).then(
                || {
                    let what = format!(
                        "no {role} node answers this node; the voters were last seen at {}",
                        voters.join(", ")
                    );
                    Problem::failure(CheckId::Forwarding, what)
                        .fix(format!("start the {role} nodes"))
                },
            )
        };
        self.other_roles()
            .filter(|_| parts.me.config.has_join_addresses())
            .filter_map(silent)
            .collect()
    }
}
