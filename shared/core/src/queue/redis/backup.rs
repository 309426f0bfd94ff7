//! Lets a backup read the jobs that existed at its start.
//!
//! A backup exports one queue after the other while workers run. A job may push a follow-up into a
//! queue that is already saved, and finish before its own queue is, so that the backup would have
//! neither. Therefore Redis copies each job of the start before it finishes, or is cancelled, replaced
//! or given a successor, and the backup reads that copy. Later jobs are left out, because the restored
//! ones push them again. A purge makes no copies: it must take constant time.
//!
//! Partitions cannot begin at one instant. So each first keeps all finished jobs, and only once all
//! do so, the first renewal fixes the start. A job that finishes in those milliseconds is saved
//! together with its follow-up.

use serde::{Deserialize, Serialize};

use super::{Call, PARTITIONS, Reply, names_key};
use crate::Code;
use crate::protocol::error::CausedFault;

/// The script that begins, renews and ends a backup in one partition.
pub const BACKUP: &str = concat!(
    include_str!("../../redis/lua/format.lua"),
    include_str!("../../redis/lua/served.lua"),
    include_str!("lua/names.lua"),
    include_str!("lua/backup.lua")
);

/// How long Redis keeps the copies after the last renewal, in case the backup was killed.
pub const BACKUP_LIFE_MS: u64 = 60_000;

/// A step in the life of a backup. Each may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupStep {
    /// Starts to copy jobs.
    Begin,
    /// Keeps the copies for another [`BACKUP_LIFE_MS`]. Fails if the backup has lapsed.
    Renew,
    /// Deletes the copies.
    End,
}

impl BackupStep {
    /// Encodes the calls of [`BACKUP`] in rounds. A round must end before the next one begins.
    pub fn encode(self, backup: u64) -> Vec<Vec<Call>> {
        let rounds: &[&str] = match self {
            Self::Begin => &["begin", "renew"],
            Self::Renew => &["renew"],
            Self::End => &["end"],
        };
        let round = |word: &&str| {
            let args = [(*word).to_owned(), backup.to_string(), BACKUP_LIFE_MS.to_string()];
            let args = args.map(String::into_bytes).to_vec();
            let call = |partition| Call { keys: vec![names_key(partition)], args: args.clone() };
            (0..PARTITIONS).map(call).collect()
        };
        rounds.iter().map(round).collect()
    }

    /// Checks the reply to one call.
    ///
    /// # Errors
    /// `Conflict` if the backup has lapsed, so that it may lack jobs.
    pub fn check_reply(reply: &Reply) -> Result<(), CausedFault> {
        if *reply == Reply::Int(1) {
            return Ok(());
        }
        let text = format!(
            "no backup was written, because it was paused for {} s or Redis has lost data",
            BACKUP_LIFE_MS / 1_000
        );
        Err(CausedFault::new(Code::Conflict, text).hint("run the backup again"))
    }
}
