//! Raft clusters: membership, disks, restarts, backups and upgrades.

mod backups;
mod belonging;
mod copies;
mod disks;
mod downtime;
mod growing;
mod members;
pub(crate) mod memory;
mod new_clusters;
mod old_formats;
mod released;
mod replicas;
mod restart;
mod restore;
mod slow_disks;
mod upgrade;
