//! Which cluster each node belongs to, by its own greetings; and the cluster of each other role that this node serves.
//!
//! The directory is gossip, and knows nodes by name. Here, only what a node has said itself counts.
//! - C1 A node serves the first cluster of a role that it meets alone, and stores that. Only an operator changes it.
//! - C2 Requests for that role go to the voters of that cluster, and nowhere else.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::{ClusterId, DIRECTORY_MAX, DirectoryEntry, FORGET_MS, Hello, RaftId, Role};
use crate::doctor::{About, Condition, Explanation, Problem};
use crate::fault::{Code, Fault};
use crate::raft::admission::VOTERS_MAX;
use crate::vec_map::VecMap;

/// A node runs if it was heard this recently, and no greeting has failed since.
const RUNNING_MS: u64 = 10_000;
/// The first line of the file.
const HEAD: &str = "dsync clusters 1";

/// What a node is to its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It votes, by its own log.
    Voter,
    /// It has a Raft log, and does not vote.
    Waiting,
    /// It keeps its state in Redis.
    OnRedis,
}

/// The last greeting from an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeted {
    /// NODE_ID.
    pub node: String,
    /// Its role.
    pub role: Role,
    /// Its advertised address.
    pub address: String,
    /// Its raft id.
    pub raft_id: RaftId,
    /// Its cluster.
    pub cluster: Option<ClusterId>,
    /// What it is to that.
    pub standing: Standing,
    /// When it was first heard with that raft id.
    pub since_ms: u64,
    /// The addresses of the voters in its log.
    voters: Vec<String>,
    at_ms: u64,
    is_silent: bool,
}

/// The cluster of another role.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Served {
    cluster: ClusterId,
    /// The last known addresses of its voters: those in the node's file may all have been removed.
    voters: BTreeSet<String>,
}

/// Where the requests for a role go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Way {
    /// To these addresses, the most promising first.
    Voters(Vec<String>),
    /// To any node of the role: it is on Redis, or no voter is known.
    Anyone,
}

/// The greetings that a node has had, and the clusters that it serves. Times are those of its own clock.
#[derive(Debug, Default)]
pub struct Clusters {
    heard: VecMap<String, Greeted>,
    served: VecMap<Role, Served>,
}

impl Clusters {
    /// Notes a greeting, in either direction.
    pub fn hear(&mut self, now_ms: u64, hello: &Hello) {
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

    /// Notes that the node that advertises this address has not answered.
    pub fn miss(&mut self, address: &str) {
        self.heard.get_mut(address).into_iter().for_each(|one| one.is_silent = true);
    }

    /// The last greeting of the node that advertises this address.
    pub fn at(&self, address: &str) -> Option<&Greeted> {
        self.heard.get(address)
    }

    /// The nodes of a role that run.
    pub fn running(&self, now_ms: u64, role: Role) -> impl Iterator<Item = &Greeted> + Clone {
        let runs =
            move |one: &&Greeted| !one.is_silent && now_ms.saturating_sub(one.at_ms) < RUNNING_MS;
        self.heard.values().filter(move |one| one.role == role).filter(runs)
    }

    /// The running voters of a role, by cluster. Beside the cluster that this node serves, a Redis is another one.
    fn by_cluster(&self, now_ms: u64, role: Role) -> VecMap<ClusterId, Vec<&Greeted>> {
        let counts = |one: &&Greeted| {
            one.standing == Standing::Voter
                || one.standing == Standing::OnRedis && self.served.contains_key(&role)
        };
        let mut all: VecMap<_, Vec<_>> = VecMap::new();
        for one in self.running(now_ms, role).filter(counts) {
            one.cluster.into_iter().for_each(|cluster| all.get_or_default(cluster).push(one));
        }
        all
    }

    /// The addresses of the voters of a role, as those that run tell them; of one cluster, or else of all.
    pub fn voters(&self, now_ms: u64, role: Role, cluster: Option<ClusterId>) -> BTreeSet<String> {
        let counts = |one: &&Greeted| {
            one.standing == Standing::Voter && (cluster.is_none() || one.cluster == cluster)
        };
        self.running(now_ms, role)
            .filter(counts)
            .flat_map(|one| one.voters.iter().cloned())
            .collect()
    }

    /// The cluster of that role that this node serves.
    pub fn served(&self, role: Role) -> Option<ClusterId> {
        self.served.get(&role).map(|served| served.cluster)
    }

    /// Whether there is no need to look for the nodes of a role: a voter of the served cluster runs, or, if none is
    /// served, a node on Redis.
    pub fn is_reached(&self, now_ms: u64, role: Role) -> bool {
        self.running(now_ms, role).any(|one| match self.served(role) {
            Some(served) => one.standing == Standing::Voter && one.cluster == Some(served),
            None => one.standing == Standing::OnRedis,
        })
    }

    /// The address at which a name is meant: gossip has the latest process of that name, but a voter that runs
    /// keeps its name against a node that is none.
    pub fn meant(&self, now_ms: u64, entry: &DirectoryEntry) -> String {
        let is_voter =
            |one: &&Greeted| one.standing == Standing::Voter && one.node == entry.node.as_str();
        let voter = self
            .at(&entry.address)
            .filter(is_voter)
            .or_else(|| self.running(now_ms, entry.role).find(is_voter));
        voter.map_or(&entry.address, |one| &one.address).clone()
    }

    /// The last known addresses of the voters of the served cluster.
    pub fn served_voters(&self, role: Role) -> impl Iterator<Item = &String> {
        self.served.get(&role).into_iter().flat_map(|served| &served.voters)
    }

    /// Follows the voters of another role, and forgets silent nodes. `may_choose`: C1 is in force.
    pub fn settle(&mut self, now_ms: u64, role: Role, may_choose: bool) {
        self.heard.retain(|_, one| now_ms.saturating_sub(one.at_ms) <= FORGET_MS);
        let met: Vec<ClusterId> = self.by_cluster(now_ms, role).keys().copied().collect();
        let only = if let [only] = met[..] { may_choose.then_some(only) } else { None };
        let Some(cluster) = self.served(role).or(only) else { return };
        let voters = self.voters(now_ms, role, Some(cluster));
        if !voters.is_empty() {
            self.served.insert(role, Served { cluster, voters });
        }
    }

    /// Where the requests for a role go, after [`settle`](Self::settle).
    pub fn way(&self, now_ms: u64, role: Role, may_choose: bool) -> Way {
        let served = self.served(role);
        let is_voter = |one: &&Greeted| {
            one.role == role
                && one.standing == Standing::Voter
                && (served.is_none() || one.cluster == served)
        };
        if served.is_none() && may_choose && self.by_cluster(now_ms, role).len() > 1 {
            return Way::Voters(Vec::new());
        }
        if served.is_none() && !self.running(now_ms, role).any(|one| is_voter(&one)) {
            return Way::Anyone;
        }
        let mut voters: Vec<&Greeted> = self.heard.values().filter(is_voter).collect();
        voters.sort_by_key(|one| (one.is_silent, std::cmp::Reverse(one.at_ms)));
        let unheard = self.served_voters(role).filter(|address| !self.heard.contains_key(*address));
        Way::Voters(voters.iter().map(|one| &one.address).chain(unheard).cloned().collect())
    }

    /// Gives up the cluster of a role for the only one that runs. Returns that one, and whether it is new.
    ///
    /// # Errors
    /// `Unavailable`: none runs. `Conflict`: several do.
    pub fn accept(&mut self, now_ms: u64, role: Role) -> Result<(ClusterId, bool), Fault> {
        let all = self.by_cluster(now_ms, role);
        let on_redis =
            || self.running(now_ms, role).find(|one| one.standing == Standing::OnRedis)?.cluster;
        let Some(cluster) = all.keys().next().copied().or_else(on_redis) else {
            let fault = Fault::unavailable(format!("no {role} cluster answers this node"));
            return Err(Fault {
                retryable: false,
                ..fault.hint("its JOIN or CLUSTER_ADDRESSES must name a member")
            });
        };
        if all.len() > 1 {
            let text = format!("{} clusters of {role} nodes run: {}", all.len(), listed(&all));
            return Err(Fault::new(Code::Conflict, text)
                .hint("stop the nodes of all but one, and try again"));
        }
        let is_new = self.served(role).is_some_and(|served| served != cluster);
        if is_new {
            self.served.remove(&role);
        }
        Ok((cluster, is_new))
    }

    /// The failure if a cluster of that role runs that is not the only one. `own`: that of this node, in that role.
    pub fn split(&self, now_ms: u64, role: Role, own: Option<ClusterId>) -> Option<Problem> {
        let mut all = self.by_cluster(now_ms, role);
        let ours = own.or(self.served(role));
        let our_nodes = ours.and_then(|ours| all.remove(&ours));
        let accept = format!("dsctl cluster accept --role {role}");
        let stop = "stop the nodes of the wrong one, move their DATA_DIR away, and give them JOIN";
        let (what, fix) = match ours {
            _ if all.len() + usize::from(ours.is_some()) < 2 => return None,
            Some(ours) if own.is_some() => {
                (format!("its own, {ours}, and {}", listed(&all)), stop.to_owned())
            }
            Some(ours) if our_nodes.is_some() => (
                format!("{ours}, which it serves, and {}", listed(&all)),
                format!("{stop}; if that is {ours}, then run {accept}"),
            ),
            Some(ours) => (
                format!("{ours}, which it serves but does not reach, and {}", listed(&all)),
                format!(
                    "start the nodes of {ours}; if they are lost and the others succeed them: {accept}"
                ),
            ),
            None => (listed(&all), stop.to_owned()),
        };
        let what =
            Explanation::new(format!("it knows more than one cluster of {role} nodes: {what}"));
        Some(
            Problem::failure("DS-NET-008", what.of(Condition::TwoClusters).advise(fix))
                .about(About::Group),
        )
    }

    /// The served clusters as a text file. Without the checksum, a damaged digit would be another cluster.
    pub fn encode(&self) -> String {
        let line = |(role, Served { cluster, voters }): (&Role, &Served)| {
            format!("{role} {cluster} {}\n", voters.iter().cloned().collect::<Vec<_>>().join(","))
        };
        let text = format!("{HEAD}\n{}", self.served.iter().map(line).collect::<String>());
        format!("{text}checksum={:016x}\n", xxh3_64(text.as_bytes()))
    }

    /// Reads that file; `None`: it is damaged.
    pub fn decode(text: &str) -> Option<Self> {
        let served = |line: &str| {
            let mut words = line.split(' ');
            let (role, cluster) =
                (Role::parse(words.next()?)?, u64::from_str_radix(words.next()?, 16).ok()?);
            let voters = words.next()?.split(',').map(str::to_owned).collect();
            Some((role, Served { cluster: ClusterId(cluster), voters }))
        };
        let read = Self { heard: VecMap::new(), served: text.lines().filter_map(served).collect() };
        (read.encode() == text).then_some(read)
    }
}

fn listed(clusters: &VecMap<ClusterId, Vec<&Greeted>>) -> String {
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
    use crate::name::Name;

    const LOCK: Role = Role::Lock;

    /// A lock node whose log has these voters.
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

    fn way(clusters: &mut Clusters, may_choose: bool) -> Option<String> {
        clusters.settle(100, LOCK, may_choose);
        let Way::Voters(addresses) = clusters.way(100, LOCK, may_choose) else { return None };
        Some(addresses.join(" "))
    }

    fn serving() -> Clusters {
        let mut clusters = Clusters::default();
        clusters.hear(1, &hello("a", 8, &["a", "b"]));
        assert_eq!(way(&mut clusters, true).as_deref(), Some("a:1 b:1"));
        clusters
    }

    #[test]
    fn neither_a_stray_nor_a_newcomer_gets_requests_also_after_a_restart() {
        let mut clusters = Clusters::decode(&serving().encode()).unwrap();
        clusters.hear(2, &hello("stray", 6, &["stray"]));
        clusters.hear(3, &hello("new", 0, &[]));
        clusters.hear(4, &hello("learner", 8, &["a", "b"]));
        assert_eq!(way(&mut clusters, true).as_deref(), Some("a:1 b:1"));
        clusters.hear(5, &hello("b", 0, &[]));
        assert_eq!(way(&mut clusters, true).as_deref(), Some("a:1"), "b has lost its disk");
        assert!(clusters.split(100, LOCK, None).unwrap().what.summary.contains("stray at stray:1"));
    }

    #[test]
    fn of_two_clusters_that_are_met_at_once_none_is_chosen() {
        let mut clusters = Clusters::default();
        assert_eq!(way(&mut clusters, true), None);
        clusters.hear(1, &hello("a", 8, &["a"]));
        clusters.hear(2, &hello("stray", 6, &["stray"]));
        assert_eq!(way(&mut clusters, false).as_deref(), Some("stray:1 a:1"), "during an upgrade");
        assert_eq!(way(&mut clusters, true).as_deref(), Some(""));
        assert!(clusters.split(100, LOCK, None).is_some());
        clusters.miss("stray:1");
        assert_eq!(way(&mut clusters, true).as_deref(), Some("a:1"));
        assert!(clusters.split(100, LOCK, None).is_none());
    }

    #[test]
    fn a_successor_is_accepted_once_it_runs_alone() {
        let mut clusters = serving();
        assert_eq!(clusters.accept(100, LOCK), Ok((ClusterId(8), false)));
        clusters.hear(2, &hello("c", 6, &["c"]));
        assert_eq!(clusters.accept(100, LOCK).unwrap_err().code, Code::Conflict);
        clusters.miss("a:1");
        assert_eq!(way(&mut clusters, true).as_deref(), Some("a:1 b:1"));
        assert_eq!(clusters.accept(100, LOCK), Ok((ClusterId(6), true)));
        assert_eq!(way(&mut clusters, true).as_deref(), Some("c:1"));
    }

    #[test]
    fn a_role_that_moves_to_redis_is_followed_on_request() {
        let mut clusters = serving();
        clusters.hear(2, &Hello { raft_id: 0, ..hello("a", 5, &[]) });
        assert_eq!(way(&mut clusters, true).as_deref(), Some("b:1"));
        assert_eq!(clusters.accept(100, LOCK), Ok((ClusterId(5), true)));
        assert_eq!(way(&mut clusters, true), None);
    }

    #[test]
    fn a_damaged_file_is_not_read() {
        let text = serving().encode();
        assert!(Clusters::decode(&text.replace("08 ", "09 ")).is_none());
        assert!(Clusters::decode("").is_none());
    }
}
