//! The data that `top` shows.

use std::collections::BTreeMap;
use std::time::Duration;

use dsync::api::NodeInfo;
use dsync::cache::CacheStats;
use dsync_core::lock::LockView;
use dsync_core::protocol::name::Name;
use dsync_core::queue::Stats;
use dsync_doctor::Report;
use dsync_ops::cache as caches;
use dsync_ops::cluster::ClusterUsage;
use dsync_ops::lock::Holders;
use dsync_ops::node::NodeReply;
use dsync_ops::queue as queues;
use dsync_ops::raft::group::Group;

use crate::error::Result;
use crate::output::human;

use super::args::Tab;

/// The latest data for each view, or `None` where it has not been fetched yet.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) cluster: Option<Fetched<Cluster>>,
    pub(crate) locks: Option<Fetched<Locks>>,
    pub(crate) queues: Option<Fetched<Queues>>,
    pub(crate) caches: Option<Fetched<Caches>>,
    pub(crate) usage: Option<Fetched<ClusterUsage>>,
    pub(crate) diagnosis: Option<Report>,
}

/// Newly fetched data for one view.
#[derive(Debug)]
pub(crate) enum PartUpdate {
    Cluster(Fetched<Cluster>),
    Locks(Fetched<Locks>),
    Queues(Fetched<Queues>),
    Caches(Fetched<Caches>),
    Usage(Fetched<ClusterUsage>),
    Diagnosis(Report),
}

/// The result of fetching the data for a view, and when it was fetched.
#[derive(Debug)]
pub(crate) struct Fetched<T> {
    /// Time since 1970, by this machine's clock.
    pub(crate) at: Duration,
    pub(crate) found: Result<T>,
}

impl<T> Fetched<T> {
    /// Wraps a result with the current time.
    pub(crate) fn now(found: Result<T>) -> Self {
        Self { at: human::since_1970(), found }
    }
}

/// The data for the cluster view.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<NodeReply<NodeInfo>>,
    pub(crate) groups: Vec<Group>,
    /// The status of each node process. Empty unless the nodes run all roles in one process.
    pub(crate) processes: Vec<dsync_ops::cluster::NodeProcess>,
}

/// The data for the locks view.
#[derive(Debug)]
pub(crate) struct Locks {
    /// Sorted by number of waiters, then by name.
    pub(crate) items: Vec<LockView>,
    /// The first holder of each lock, with its note.
    pub(crate) holders: Holders,
    /// Whether the list of locks is truncated.
    pub(crate) more: bool,
}

/// The data for the queues view.
#[derive(Debug)]
pub(crate) struct Queues {
    /// The statistics of each queue, sorted by name.
    pub(crate) items: Vec<Stats>,
    /// Whether the list of queues is truncated.
    pub(crate) more: bool,
    /// The node that serves each queue.
    pub(crate) owners: BTreeMap<Name, String>,
    /// `raft` or `redis`.
    pub(crate) store: String,
    /// Rates since the previous sample; empty for the first one.
    pub(crate) rates: queues::Rates,
}

/// The data for the cache view.
#[derive(Debug)]
pub(crate) struct Caches {
    pub(crate) nodes: Vec<NodeReply<CacheStats>>,
    /// Rates since the previous sample; empty for the first one.
    pub(crate) rates: caches::Rates,
}

impl Sample {
    /// Replaces the data of the view that the update is for.
    pub(crate) fn apply_update(&mut self, news: PartUpdate) {
        match news {
            PartUpdate::Cluster(fetched) => self.cluster = Some(fetched),
            PartUpdate::Locks(fetched) => self.locks = Some(fetched),
            PartUpdate::Queues(fetched) => self.queues = Some(fetched),
            PartUpdate::Caches(fetched) => self.caches = Some(fetched),
            PartUpdate::Usage(fetched) => self.usage = Some(fetched),
            PartUpdate::Diagnosis(report) => self.diagnosis = Some(report),
        }
    }

    /// Returns when the data for `tab` was last fetched.
    pub(crate) fn fetched_at(&self, tab: Tab) -> Option<Duration> {
        match tab {
            Tab::Cluster => self.cluster.as_ref().map(|fetched| fetched.at),
            Tab::Locks => self.locks.as_ref().map(|fetched| fetched.at),
            Tab::Queues => self.queues.as_ref().map(|fetched| fetched.at),
            Tab::Cache => self.caches.as_ref().map(|fetched| fetched.at),
            Tab::Usage => self.usage.as_ref().map(|fetched| fetched.at),
        }
    }
}
