//! Tracks which cluster each node belongs to, and which cluster this node serves (forwards requests
//! to) for each other role.
//!
//! The directory is based on gossip and identifies nodes by name. This module uses only the hellos
//! received directly from each node.
//! - C1 The first time that a node sees exactly one cluster of a role, it chooses that cluster and
//!   persists the choice. Only an operator can change it.
//! - C2 Requests for that role go only to the voters of the chosen cluster.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::{ClusterId, DIRECTORY_MAX, DirectoryEntry, FORGET_MS, Hello, RaftId, Role};
use crate::collections::vec_map::VecMap;
use crate::problem::{About, CheckId, Condition, Explanation, Problem};
use crate::protocol::fault::{Code, Fault};
use crate::raft::admission::VOTERS_MAX;

/// A node counts as running if its last hello is more recent than this, and no attempt to contact
/// it has failed since.
const RUNNING_MS: u64 = 10_000;
/// The header line of the file that stores the cluster chosen for each role.
const FILE_HEADER: &str = "dsync clusters 1";

/// The membership status of a node in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The node is a voter, according to its own log.
    Voter,
    /// The node uses Raft, but is not a voter.
    Waiting,
    /// The node stores its state in Redis.
    OnRedis,
}

/// The state of a node, as reported in its most recent hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeted {
    /// The NODE_ID of the node.
    pub node: String,
    /// The role of the node.
    pub role: Role,
    /// The address that the node advertises.
    pub address: String,
    /// The Raft id of the node. See [`Hello::raft_id`] for nodes that use Redis.
    pub raft_id: RaftId,
    /// The cluster that the node belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// The node's membership status in its cluster.
    pub standing: Standing,
    /// The time of the node's first hello with its current Raft id.
    pub since_ms: u64,
    /// The addresses of the voters, according to the node's log.
    voters: Vec<String>,
    at_ms: u64,
    is_silent: bool,
}

impl Greeted {
    const fn is_running(&self, now_ms: u64) -> bool {
        !self.is_silent && now_ms.saturating_sub(self.at_ms) < RUNNING_MS
    }
}

/// The cluster to which this node forwards the requests for another role.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Served {
    cluster: ClusterId,
    /// The last known voter addresses. They are stored because all members listed in this node's
    /// configuration may have been removed.
    voters: BTreeSet<String>,
}

/// The nodes to which requests for a role are forwarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Forward to these voters, of which those that responded most recently come first. The list is
    /// empty if several clusters are running and none has been chosen.
    Voters(Vec<String>),
    /// Forward to any node of the role, because no cluster has been chosen and no voter is known to
    /// be running. This is the normal case for a role that uses Redis.
    Anyone,
}

/// The hellos that this node has received, and the clusters to which it forwards requests. All
/// times are from this node's clock.
#[derive(Debug, Default)]
pub struct Clusters {
    heard: VecMap<String, Greeted>,
    served: VecMap<Role, Served>,
}

impl Clusters {
    /// Records a hello from another node, whether it was a request or a reply.
    pub fn record_greeting(&mut self, now_ms: u64, hello: &Hello) {
        let before = self.heard.get(&hello.address);
        if before.is_none() && self.heard.len() >= DIRECTORY_MAX {
            return;
        }
        let standing = match hello.voters.iter().any(|(_, id)| *id == hello.raft_id) {
            true => Standing::Voter,
            false if hello.has_raft() => Standing::Waiting,
            false => Standing::OnRedis,
        };
        let address_of = |(name, id): &(String, RaftId)| {
            let entry =
                hello.directory.iter().find(|entry| entry.node.as_str() == name && entry.fits());
            if *id == hello.raft_id {
                Some(hello.address.clone())
            } else {
                Some(entry?.address.clone())
            }
        };
        let greeted = Greeted {
            node: hello.node.to_string(),
            role: hello.role,
            address: hello.address.clone(),
            raft_id: hello.raft_id,
            cluster: hello.cluster,
            standing,
            since_ms: before
                .filter(|one| one.raft_id == hello.raft_id)
                .map_or(now_ms, |one| one.since_ms),
            voters: hello.voters.iter().filter_map(address_of).take(2 * VOTERS_MAX).collect(),
            at_ms: now_ms,
            is_silent: false,
        };
        self.heard.insert(hello.address.clone(), greeted);
    }

    /// Records that the node that advertises `address` did not respond.
    pub fn record_no_response(&mut self, address: &str) {
        self.heard.get_mut(address).into_iter().for_each(|one| one.is_silent = true);
    }

    /// Returns the last hello from the node that advertises `address`.
    pub fn at(&self, address: &str) -> Option<&Greeted> {
        self.heard.get(address)
    }

    /// Returns the running nodes of a role.
    pub fn running_nodes(&self, now_ms: u64, role: Role) -> impl Iterator<Item = &Greeted> + Clone {
        self.heard.values().filter(move |one| one.role == role && one.is_running(now_ms))
    }

    /// Returns whether the node with this raft id is running at `address`.
    pub fn is_running_at(&self, now_ms: u64, raft_id: RaftId, address: &str) -> bool {
        self.at(address).is_some_and(|one| one.raft_id == raft_id && one.is_running(now_ms))
    }

    /// Groups the running voters of a role by cluster. If this node has already chosen a cluster
    /// for that role, nodes that use Redis are included too, since their store counts as another
    /// cluster.
    fn voters_by_cluster(&self, now_ms: u64, role: Role) -> VecMap<ClusterId, Vec<&Greeted>> {
        let counts = |one: &&Greeted| {
            one.standing == Standing::Voter
                || one.standing == Standing::OnRedis && self.served.contains_key(&role)
        };
        let mut all: VecMap<_, Vec<_>> = VecMap::new();
        for one in self.running_nodes(now_ms, role).filter(counts) {
            one.cluster.into_iter().for_each(|cluster| all.get_or_default(cluster).push(one));
        }
        all
    }

    /// Returns the voter addresses reported by the running voters of a role. If `cluster` is given,
    /// only that cluster is considered.
    pub fn voters(&self, now_ms: u64, role: Role, cluster: Option<ClusterId>) -> BTreeSet<String> {
        let counts = |one: &&Greeted| {
            one.standing == Standing::Voter && (cluster.is_none() || one.cluster == cluster)
        };
        self.running_nodes(now_ms, role)
            .filter(counts)
            .flat_map(|one| one.voters.iter().cloned())
            .collect()
    }

    /// Returns the cluster to which this node forwards requests for `role`.
    pub fn chosen_cluster(&self, role: Role) -> Option<ClusterId> {
        self.served.get(&role).map(|served| served.cluster)
    }

    /// Returns whether `role` is reachable, so that no discovery is needed. That requires a running
    /// voter of the cluster chosen for the role or, if none is chosen, a running node that uses
    /// Redis.
    pub fn is_reachable(&self, now_ms: u64, role: Role) -> bool {
        self.running_nodes(now_ms, role).any(|one| match self.chosen_cluster(role) {
            Some(served) => one.standing == Standing::Voter && one.cluster == Some(served),
            None => one.standing == Standing::OnRedis,
        })
    }

    /// Returns the address to use for the node named in `entry`. Gossip reports the newest process
    /// with that name, but a running voter takes precedence over a non-voter with the same name.
    pub fn resolve_address(&self, now_ms: u64, entry: &DirectoryEntry) -> String {
        let is_voter =
            |one: &&Greeted| one.standing == Standing::Voter && one.node == entry.node.as_str();
        let voter = self
            .at(&entry.address)
            .filter(is_voter)
            .or_else(|| self.running_nodes(now_ms, entry.role).find(is_voter));
        voter.map_or(&entry.address, |one| &one.address).clone()
    }

    /// Returns the last known voter addresses of the cluster chosen for `role`.
    pub fn chosen_cluster_voters(&self, role: Role) -> impl Iterator<Item = &String> {
        self.served.get(&role).into_iter().flat_map(|served| &served.voters)
    }

    /// Updates the voter addresses of the cluster chosen for `role`, and forgets nodes that have
    /// been silent for too long.
    ///
    /// If no cluster is chosen yet and exactly one is running, chooses it.
    pub fn refresh(&mut self, now_ms: u64, role: Role) {
        self.heard.retain(|_, one| now_ms.saturating_sub(one.at_ms) <= FORGET_MS);
        let met: Vec<ClusterId> = self.voters_by_cluster(now_ms, role).keys().copied().collect();
        let only = if let [only] = met[..] { Some(only) } else { None };
        let Some(cluster) = self.chosen_cluster(role).or(only) else { return };
        let voters = self.voters(now_ms, role, Some(cluster));
        if !voters.is_empty() {
            self.served.insert(role, Served { cluster, voters });
        }
    }

    /// Returns where to forward requests for `role`. Call [`refresh`](Self::refresh) first.
    pub fn route_for(&self, now_ms: u64, role: Role) -> Route {
        let served = self.chosen_cluster(role);
        let is_voter = |one: &&Greeted| {
            one.role == role
                && one.standing == Standing::Voter
                && (served.is_none() || one.cluster == served)
        };
        if served.is_none() && self.voters_by_cluster(now_ms, role).len() > 1 {
            return Route::Voters(Vec::new());
        }
        if served.is_none() && !self.running_nodes(now_ms, role).any(|one| is_voter(&one)) {
            return Route::Anyone;
        }
        let mut voters: Vec<&Greeted> = self.heard.values().filter(is_voter).collect();
        voters.sort_by_key(|one| (one.is_silent, std::cmp::Reverse(one.at_ms)));
        let unheard =
            self.chosen_cluster_voters(role).filter(|address| !self.heard.contains_key(*address));
        Route::Voters(voters.iter().map(|one| &one.address).chain(unheard).cloned().collect())
    }

    /// Accepts the only running cluster of a role, by forgetting any different cluster that was
    /// chosen before. Returns the id of the running cluster, and whether a choice was forgotten.
    ///
    /// # Errors
    /// Returns `Unavailable` if no cluster is running, and `Conflict` if several are.
    pub fn accept_running_cluster(
        &mut self,
        now_ms: u64,
        role: Role,
    ) -> Result<(ClusterId, bool), Fault> {
        let all = self.voters_by_cluster(now_ms, role);
        let on_redis = || {
            self.running_nodes(now_ms, role).find(|one| one.standing == Standing::OnRedis)?.cluster
        };
        let Some(cluster) = all.keys().next().copied().or_else(on_redis) else {
            let fault = Fault::unavailable(format!("this node cannot reach any {role} cluster"));
            return Err(Fault {
                retryable: false,
                ..fault.hint("add a cluster member to this node's JOIN or CLUSTER_ADDRESSES")
            });
        };
        if all.len() > 1 {
            let text = format!(
                "{} clusters of {role} nodes are running: {}",
                all.len(),
                describe_clusters(&all)
            );
            return Err(Fault::new(Code::Conflict, text)
                .hint("stop the nodes of all but one cluster, and try again"));
        }
        let is_new = self.chosen_cluster(role).is_some_and(|served| served != cluster);
        if is_new {
            self.served.remove(&role);
        }
        Ok((cluster, is_new))
    }

    /// Returns a problem if this node knows of more than one cluster of `role`. `own` is the
    /// cluster that this node is a member of, if it has that role.
    pub fn detect_multiple_clusters(
        &self,
        now_ms: u64,
        role: Role,
        own: Option<ClusterId>,
    ) -> Option<Problem> {
        let mut all = self.voters_by_cluster(now_ms, role);
        let ours = own.or(self.chosen_cluster(role));
        let our_nodes = ours.and_then(|ours| all.remove(&ours));
        let accept = format!("dsctl cluster accept --role {role}");
        let stop =
            "stop the nodes of the wrong cluster, move their DATA_DIR away, and set JOIN on them";
        let (what, fix) = match ours {
            _ if all.len() + usize::from(ours.is_some()) < 2 => return None,
            Some(ours) if own.is_some() => (
                format!("{ours} (its own cluster) and {}", describe_clusters(&all)),
                stop.to_owned(),
            ),
            Some(ours) if our_nodes.is_some() => (
                format!("{ours}, to which it forwards requests, and {}", describe_clusters(&all)),
                format!("{stop}; if the wrong cluster is {ours}, then run {accept}"),
            ),
            Some(ours) => (
                format!(
                    "{ours}, which it has used so far but cannot reach, and {}",
                    describe_clusters(&all)
                ),
                format!(
                    "start the nodes of {ours}; if they are lost and the other cluster replaces \
                     them, run: {accept}"
                ),
            ),
            None => (describe_clusters(&all), stop.to_owned()),
        };
        let what = Explanation::new(format!(
            "this node has found more than one cluster of {role} nodes: {what}"
        ));
        Some(
            Problem::failure(
                CheckId::PeerRoleAndCluster,
                what.with_condition(Condition::TwoClusters).with_fix_in_message(fix),
            )
            .about(About::Group),
        )
    }

    /// Serializes the cluster chosen for each role as text. The checksum keeps a corrupted digit
    /// from being read as the id of another cluster.
    pub fn encode(&self) -> String {
        let line = |(role, Served { cluster, voters }): (&Role, &Served)| {
            format!("{role} {cluster} {}\n", voters.iter().cloned().collect::<Vec<_>>().join(","))
        };
        let text = format!("{FILE_HEADER}\n{}", self.served.iter().map(line).collect::<String>());
        format!("{text}checksum={:016x}\n", xxh3_64(text.as_bytes()))
    }

    /// Parses the output of [`encode`](Self::encode). Returns `None` if the text is corrupted.
    pub fn decode(text: &str) -> Option<Self> {
        let served = |line: &str| {
            let mut words = line.split(' ');
            let role = Role::parse(words.next()?)?;
            let cluster = u64::from_str_radix(words.next()?, 16).ok()?;
            let voters = words.next()?.split(',').map(str::to_owned).collect();
            Some((role, Served { cluster: ClusterId(cluster), voters }))
        };
        let read = Self { heard: VecMap::new(), served: text.lines().filter_map(served).collect() };
        (read.encode() == text).then_some(read)
    }
}

fn describe_clusters(clusters: &VecMap<ClusterId, Vec<&Greeted>>) -> String {
    let one = |(cluster, nodes): (&ClusterId, &Vec<&Greeted>)| {
        let nodes: Vec<String> =
            nodes.iter().map(|one| format!("{} at {}", one.node, one.address)).collect();
        format!("{cluster} ({})", nodes.join(", "))
    };
    clusters.iter().map(one).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use super::super::raft_id;
    use super::*;
    use crate::protocol::name::Name;

    const LOCK: Role = Role::Lock;

    /// Returns the hello of a lock node whose log has these voters.
    fn hello(node: &str, cluster: u64, voters: &[&str]) -> Hello {
        let name = |node: &str| Name::parse("node", node).unwrap();
        let entry = |node: &&str| DirectoryEntry {
            node: name(node),
            role: LOCK,
            address: format!("{node}:1"),
            incarnation: 1,
            version: String::new(),
            heard_ms_ago: 0,
        };
        Hello {
            node: name(node),
            role: LOCK,
            address: format!("{node}:1"),
            incarnation: 1,
            version: String::new(),
            raft_id: raft_id(node, 1),
            fingerprint: 0,
            members: Vec::new(),
            initialized: cluster != 0,
            cluster: (cluster != 0).then_some(ClusterId(cluster)),
            voters: voters.iter().map(|voter| ((*voter).to_owned(), raft_id(voter, 1))).collect(),
            directory: voters.iter().map(entry).collect(),
        }
    }

    fn route_for(clusters: &mut Clusters) -> Option<String> {
        clusters.refresh(100, LOCK);
        let Route::Voters(addresses) = clusters.route_for(100, LOCK) else {
            return None;
        };
        Some(addresses.join(" "))
    }

    fn with_chosen_cluster() -> Clusters {
        let mut clusters = Clusters::default();
        clusters.record_greeting(1, &hello("a", 8, &["a", "b"]));
        assert_eq!(route_for(&mut clusters).as_deref(), Some("a:1 b:1"));
        clusters
    }

    #[test]
    fn only_voters_of_the_chosen_cluster_get_requests_after_a_restart() {
        let mut clusters = Clusters::decode(&with_chosen_cluster().encode()).unwrap();
        clusters.record_greeting(2, &hello("stray", 6, &["stray"]));
        clusters.record_greeting(3, &hello("new", 0, &[]));
        clusters.record_greeting(4, &hello("learner", 8, &["a", "b"]));
        assert_eq!(route_for(&mut clusters).as_deref(), Some("a:1 b:1"));
        clusters.record_greeting(5, &hello("b", 0, &[]));
        assert_eq!(route_for(&mut clusters).as_deref(), Some("a:1"), "b has lost its disk");
        assert!(
            clusters
                .detect_multiple_clusters(100, LOCK, None)
                .unwrap()
                .what
                .summary
                .contains("stray at stray:1")
        );
    }

    #[test]
    fn no_cluster_is_chosen_when_two_are_discovered_at_once() {
        let mut clusters = Clusters::default();
        assert_eq!(route_for(&mut clusters), None);
        clusters.record_greeting(1, &hello("a", 8, &["a"]));
        clusters.record_greeting(2, &hello("stray", 6, &["stray"]));
        assert_eq!(route_for(&mut clusters).as_deref(), Some(""));
        assert!(clusters.detect_multiple_clusters(100, LOCK, None).is_some());
        clusters.record_no_response("stray:1");
        assert_eq!(route_for(&mut clusters).as_deref(), Some("a:1"));
        assert!(clusters.detect_multiple_clusters(100, LOCK, None).is_none());
    }

    #[test]
    fn replacement_cluster_is_accepted_once_the_old_one_has_stopped() {
        let mut clusters = with_chosen_cluster();
        assert_eq!(clusters.accept_running_cluster(100, LOCK), Ok((ClusterId(8), false)));
        clusters.record_greeting(2, &hello("c", 6, &["c"]));
        assert_eq!(clusters.accept_running_cluster(100, LOCK).unwrap_err().code, Code::Conflict);
        clusters.record_no_response("a:1");
        assert_eq!(route_for(&mut clusters).as_deref(), Some("a:1 b:1"));
        assert_eq!(clusters.accept_running_cluster(100, LOCK), Ok((ClusterId(6), true)));
        assert_eq!(route_for(&mut clusters).as_deref(), Some("c:1"));
    }

    #[test]
    fn role_that_moved_to_redis_is_routed_there_after_accept() {
        let mut clusters = with_chosen_cluster();
        clusters.record_greeting(2, &Hello { raft_id: 0, ..hello("a", 5, &[]) });
        assert_eq!(route_for(&mut clusters).as_deref(), Some("b:1"));
        assert_eq!(clusters.accept_running_cluster(100, LOCK), Ok((ClusterId(5), true)));
        assert_eq!(route_for(&mut clusters), None);
    }

    #[test]
    fn corrupted_clusters_file_is_rejected() {
        let text = with_chosen_cluster().encode();
        assert!(Clusters::decode(&text.replace("08 ", "09 ")).is_none());
        assert!(Clusters::decode("").is_none());
    }
}
