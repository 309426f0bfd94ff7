//! Fetches the data for each view of `dsctl top`, with the same requests as the other commands.

use std::collections::{BTreeMap, BTreeSet};

use dsync::api::Ring;
use dsync_core::lock::LockView;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Assignment, Stats, partition_of};

use dsync_doctor::Report;
use dsync_ops::Operation as _;
use dsync_ops::cluster::{ClusterUsage, Usage, survey};
use dsync_ops::lock::waiter_count;
use dsync_ops::node::NodeRef;
use dsync_ops::queue::service::QueryReply;
use dsync_ops::raft::group;
use dsync_ops::{cache, lock, queue};

use crate::ctx::Ctx;
use crate::doctor;
use crate::error::Result;
use crate::survey::list_known_nodes;

use super::{Caches, Cluster, Fetched, Locks, Queues};

/// Fetches the data of a view, if that view is shown.
pub(super) async fn fetch_if_shown<T>(
    wanted: bool,
    fetched: impl Future<Output = Result<T>>,
) -> Option<Fetched<T>> {
    if wanted { Some(Fetched::now(fetched.await)) } else { None }
}

/// Fetches the status of every node and Raft group. If no node can list the nodes, queries those in
/// `before`, so that their rows remain when the last node stops responding.
///
/// # Errors
/// Fails if no node responds and `before` is empty.
pub(super) async fn cluster(ctx: &Ctx, before: &[NodeRef]) -> Result<Cluster> {
    let known = match list_known_nodes(ctx).await {
        Ok(known) => known,
        Err(failure) if before.is_empty() => return Err(failure),
        Err(_) => {
            // Restart the timeout, so that this request also gets the full time.
            ctx.renew_time();
            before.to_vec()
        }
    };
    let (nodes, groups) =
        tokio::join!(survey::fetch_node_infos_from(ctx, known), group::fetch_groups(ctx, None));
    let processes = dsync_ops::cluster::NodeProcess::fetch(ctx, &nodes).await;
    Ok(Cluster { nodes, processes, groups: groups.unwrap_or_default() })
}

/// Fetches the first page of locks. If there are more, also fetches a page of the locks that have
/// waiters.
pub(super) async fn fetch_locks(ctx: &Ctx) -> Result<Locks> {
    let (mut items, more) = lock::List::default().fetch_page(ctx).await?;
    if more {
        items
            .extend(lock::List { waiting: true, ..lock::List::default() }.fetch_page(ctx).await?.0);
    }
    let items = sort_by_waiters(items);
    let holders = lock::Holders::fetch_first_holders(ctx, &items).await;
    Ok(Locks { items, holders, more })
}

/// Removes duplicate locks, and sorts those with the most waiters first.
fn sort_by_waiters(mut locks: Vec<LockView>) -> Vec<LockView> {
    locks.sort_by(|a, b| {
        let order = waiter_count(b).cmp(&waiter_count(a));
        order.then_with(|| a.name.cmp(&b.name))
    });
    let mut seen = BTreeSet::new();
    locks.retain(|lock| seen.insert(lock.name.clone()));
    locks
}

/// Fetches the first page of queues, and the node that serves each.
pub(super) async fn fetch_queues(ctx: &Ctx) -> Result<Queues> {
    let QueryReply { found: (items, more), owner, store } =
        queue::List::default().fetch_page(ctx).await?;
    let owners = match owner {
        Some(owner) => items.iter().map(|one| (one.queue.clone(), owner.clone())).collect(),
        None => queue_owners(&items, &queue::Ring::default().fetch(ctx).await?),
    };
    Ok(Queues { items, more, owners, store, rates: BTreeMap::new() })
}

/// Computes which node serves each queue, in the same way as the nodes do.
fn queue_owners(queues: &[Stats], ring: &Ring) -> BTreeMap<Name, String> {
    let live = ring.members.iter().filter(|member| member.live);
    let live = live.filter_map(|member| Name::parse("node", &member.node).ok()).collect();
    let ring = Assignment::for_nodes(&live);
    let owner = |queue: &Name| Some((queue.clone(), ring.owner(partition_of(queue))?.to_string()));
    queues.iter().filter_map(|stats| owner(&stats.queue)).collect()
}

/// Fetches the statistics of every cache node.
pub(super) async fn fetch_caches(ctx: &Ctx) -> Result<Caches> {
    Ok(Caches { nodes: cache::Stats::fetch(ctx).await?, rates: BTreeMap::new() })
}

/// Fetches the largest users.
pub(super) async fn fetch_usage(ctx: &Ctx) -> Result<ClusterUsage> {
    Ok(Usage.run(ctx).await?)
}

/// Runs the checks of the doctor that do not write.
pub(super) async fn diagnose(ctx: &Ctx) -> Report {
    Box::pin(doctor::diagnose_without_writes(ctx, |_| {})).await
}

#[cfg(test)]
mod tests {
    use dsync::api::RingMember;

    use crate::top::view::sample;

    use super::*;

    #[test]
    fn locks_are_deduplicated_and_sorted_by_waiter_count() {
        let lock = |name, waiters| LockView { more_waiters: waiters, ..sample::lock(name) };
        let locks = vec![lock("a", 0), lock("c", 2), lock("b", 2), lock("d", 5), lock("c", 2)];
        let names: Vec<String> =
            sort_by_waiters(locks).iter().map(|lock| lock.name.to_string()).collect();
        assert_eq!(names, ["d", "b", "c", "a"]);
    }

    #[test]
    fn only_live_nodes_are_in_charge_of_queues() {
        let member = |node: &str, live| RingMember {
            node: node.to_owned(),
            address: String::new(),
            partitions: 0,
            live,
        };
        let ring =
            |members| Ring { store: "redis".to_owned(), members, partition: None, owner: None };
        let queues = [sample::queue("mails"), sample::queue("images")];
        let one = queue_owners(&queues, &ring(vec![member("a", false), member("b", true)]));
        assert_eq!(one.values().collect::<Vec<_>>(), ["b", "b"]);
        assert!(queue_owners(&queues, &ring(vec![member("a", false)])).is_empty());
    }
}
