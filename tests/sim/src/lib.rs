//! Whole clusters in one thread on a simulated network, clock and disk, drawn from one seed.
//!
//! The product's code runs unchanged: it dials, listens and reads the boot clock through
//! [`dsync::net::Network`], and keeps its files in a file system that forgets what was not synced.
//! The same seed gives the same run, step by step; [`Run::trace`] is what two runs are compared by.
#![expect(clippy::wildcard_enum_match_arm, reason = "a test looks for one variant")]

mod backups;
mod cache;
mod cluster;
mod cut_link;
mod deployment;
mod disks;
mod faults;
mod files;
mod hosts;
mod invariants;
mod late_copies;
mod members;
mod net;
mod queue;
mod queue_groups;
mod recovery_time;
mod trace;
mod user_timeout;

pub use cache::{CacheRun, CacheRunStats, CacheSetup, Faults, run_cache};
pub use cluster::{Run, Setup, run};
pub use cut_link::measure_cache_over_cut_link;
pub use deployment::{Scenario, run_deployment};
pub use faults::{
    Fault, Names, cache_schedule, late_schedule, links_schedule, rejoins_schedule, schedule,
    stops_schedule,
};
pub use invariants::{CheckCounts, Invariants, NodeObservation};
pub use late_copies::run_late_copies;
pub use members::Founding;
pub use queue::{QueueRun, run_queue};
pub use recovery_time::{WAY_BACK_KINDS, measure_recovery_time};
pub use trace::Trace;
