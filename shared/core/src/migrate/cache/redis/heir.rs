//! Decides which cluster gets the cache in Redis.
//!
//! The key `heir` holds a *claim*: the cluster id, then the number of the attempt or `done`, and
//! then the node if it has no peers. Nodes without peers used to find each other through Redis. Each
//! now founds its own group, and only the claim keeps them from becoming one cache each.

use super::Head;
use crate::cache::import::{Obstacle, Phase, Progress};
use crate::node::ClusterId;

const DONE: &str = "done";
const SET_PEERS: &str = "list the other cache nodes in PEER_ADDRESSES or JOIN of each";

/// A group that wants to import the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heir {
    /// The id of the group.
    pub cluster: ClusterId,
    /// The name and address of the leader, if its settings name no peers.
    pub lone_node: Option<(String, String)>,
    /// Whether an earlier version kept the leader's cache in Redis.
    pub has_used_redis: bool,
}

/// What the leader of a running import does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plan {
    /// Opens the store, because Redis has no cache.
    Finish,
    /// Opens the store without the data, because an earlier group has served it since.
    Skip,
    /// Measures and claims the data.
    Claim,
    /// Continues to copy.
    Resume,
    /// Begins a new attempt, because Redis has lost the claim, and old nodes may have written since.
    Restart,
}

/// Returns the cluster id in a claim.
pub(super) fn cluster_of(claim: &str) -> &str {
    claim.split(' ').next().unwrap_or_default()
}

impl Head {
    /// Checks that a node without peers did not share its cache with other nodes.
    ///
    /// # Errors
    /// The obstacle names the other nodes.
    pub fn check_only_node(&self, name: &str, address: &str) -> Result<(), Obstacle> {
        let mut others: Vec<String> = (self.nodes.iter())
            .filter(|other| other.node.as_str() != name && other.address != address)
            .map(|other| format!("{} at {}", other.node, other.address))
            .collect();
        // Once the data is claimed, the claim decides.
        if others.is_empty() || self.claim.is_some() {
            return Ok(());
        }
        others.sort();
        others.dedup();
        let reason = format!(
            "this node has no peers, but shared its cache through Redis with {}",
            others.join(", ")
        );
        Err(Obstacle::new(reason, SET_PEERS))
    }
}

impl Heir {
    /// Returns the claim of an attempt.
    pub fn claim(&self, attempt: u64) -> String {
        format!("{} {attempt}{}", self.cluster, self.suffix())
    }

    /// Returns the claim that marks the data in Redis as outdated.
    pub fn final_claim(&self) -> String {
        format!("{} {DONE}{}", self.cluster, self.suffix())
    }

    fn suffix(&self) -> String {
        let node = self.lone_node.as_ref();
        node.map_or_default(|(name, address)| format!(" {name}@{address}"))
    }

    /// Returns the claim in Redis if it marks an import by this group as done.
    pub fn own_final_claim<'a>(&self, head: &'a Head) -> Option<&'a str> {
        head.claim.as_deref().filter(|claim| self.owns(claim) && is_done(claim))
    }

    fn owns(&self, claim: &str) -> bool {
        cluster_of(claim) == self.cluster.to_string()
    }

    /// Decides how the import continues.
    ///
    /// # Errors
    /// Only the operator can resolve the obstacle.
    pub fn plan(&self, head: &Head, progress: &Progress) -> Result<Plan, Obstacle> {
        if let Some(claim) = head.claim.as_deref().filter(|it| is_done(it) || !self.owns(it)) {
            return self.plan_after_other_claim(claim);
        }
        if head.version < progress.claimed_version {
            return Err(Obstacle::new(
                "Redis has lost cached values since the import began",
                "start Redis with the data that it had",
            ));
        }
        if progress.status.phase != Phase::Checking {
            let is_claimed = head.claim == Some(self.claim(progress.attempt));
            return Ok(if is_claimed { Plan::Resume } else { Plan::Restart });
        }
        let is_empty = head.policy.is_none() && head.claim.is_none();
        if is_empty && self.has_used_redis {
            // An empty cache would grant locks that are held, and accept outdated fences.
            return Err(Obstacle::new(
                "this node has kept its cache in Redis, but this Redis has none",
                "start Redis with the data that it had, or correct the Redis settings",
            ));
        }
        match &self.lone_node {
            // Such a node claims even an empty Redis, so that the next one does not serve too.
            Some((name, address)) => {
                head.check_only_node(name, address).map(|()| Plan::Claim).map_err(|obstacle| {
                    Obstacle::new(obstacle.reason, format!("{SET_PEERS}, and empty their DATA_DIR"))
                })
            }
            None if is_empty => Ok(Plan::Finish),
            None => Ok(Plan::Claim),
        }
    }

    fn plan_after_other_claim(&self, claim: &str) -> Result<Plan, Obstacle> {
        // Without peers, the suffix is not empty, and matches only if this node has lost its files.
        if is_done(claim) && claim.ends_with(&self.suffix()) {
            return Ok(Plan::Skip);
        }
        let other = cluster_of(claim);
        Err(if self.lone_node.is_some() {
            Obstacle::new(
                format!(
                    "this node has no peers, and the cluster {other} has taken over the cache in Redis"
                ),
                "to join that cluster, list its nodes in PEER_ADDRESSES or JOIN, and empty DATA_DIR",
            )
        } else {
            Obstacle::new(
                format!("the cluster {other} has begun to import the cache in Redis"),
                "join that cluster, or delete dsync:{dsync-cache}:heir in Redis if the cluster is \
                 gone and has never served",
            )
        })
    }
}

fn is_done(claim: &str) -> bool {
    claim.split(' ').nth(1) == Some(DONE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::eviction::Policy;
    use crate::cache::import::Status;

    fn heir(cluster: u64, lone_node: Option<&str>) -> Heir {
        let lone_node = lone_node.map(|name| (name.to_owned(), format!("{name}:1")));
        Heir { cluster: ClusterId(cluster), lone_node, has_used_redis: false }
    }

    fn head(claim: Option<String>) -> Head {
        Head { claim, policy: Some(Policy::Evict), version: 9, ..Head::default() }
    }

    fn progress(phase: Phase, claimed_version: u64) -> Progress {
        let status = Status { phase, ..Status::default() };
        Progress { status, attempt: 2, claimed_version, ..Progress::default() }
    }

    #[test]
    fn copy_resumes_only_under_the_claim_of_its_attempt() {
        let me = heir(1, None);
        let plan = |claim, version| me.plan(&head(claim), &progress(Phase::Keys, version)).ok();
        assert_eq!(plan(Some(me.claim(2)), 9), Some(Plan::Resume));
        assert_eq!(plan(Some(me.claim(1)), 9), Some(Plan::Restart));
        assert_eq!(plan(None, 9), Some(Plan::Restart));
        assert_eq!(plan(None, 10), None, "Redis has lost writes");
    }

    #[test]
    fn claim_of_another_cluster_is_never_imported() {
        let plan =
            |me: Heir, claim| me.plan(&head(Some(claim)), &progress(Phase::Checking, 0)).ok();
        let (group, lone) = (heir(1, None), heir(1, Some("a")));
        assert_eq!(plan(heir(2, None), group.claim(1)), None);
        assert_eq!(plan(heir(2, None), group.final_claim()), Some(Plan::Skip));
        assert_eq!(plan(heir(2, Some("a")), group.final_claim()), None);
        assert_eq!(plan(heir(2, Some("b")), lone.final_claim()), None);
        assert_eq!(plan(heir(2, Some("a")), lone.final_claim()), Some(Plan::Skip));
    }

    #[test]
    fn empty_redis_stops_a_node_that_kept_its_cache_in_redis() {
        let me = Heir { has_used_redis: true, ..heir(1, None) };
        let plan = |head| me.plan(&head, &progress(Phase::Checking, 0)).ok();
        assert_eq!(plan(Head::default()), None);
        assert_eq!(plan(head(None)), Some(Plan::Claim));
    }

    #[test]
    fn empty_redis_is_claimed_only_by_a_node_without_peers() {
        let plan = |me: Heir| me.plan(&Head::default(), &progress(Phase::Checking, 0));
        assert_eq!(plan(heir(1, None)), Ok(Plan::Finish));
        assert_eq!(plan(heir(1, Some("a"))), Ok(Plan::Claim));
    }
}
