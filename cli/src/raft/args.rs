//! The arguments of `dsctl raft snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dsync_ops::raft::OfRole;

use super::snapshot;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute;

/// Save and restore the state
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl raft snapshot save locks.snap")]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    verb: Verb,
}

impl Snapshot {
    /// Returns whether the command reads the files of a stopped node, and so needs no cluster.
    pub(crate) fn reads_data_dir(&self) -> bool {
        matches!(self.verb, Verb::Save(SnapshotSave { from: Some(_), .. }))
    }
}

impl Execute for Snapshot {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        match self.verb {
            Verb::Save(args) => match args.from {
                Some(dir) => snapshot::save_from_data_dir(&dir, &args.to.file, ctx),
                None => snapshot::save(&args.to.file, args.to.of.role(), ctx).await,
            },
            Verb::Restore(args) => snapshot::restore(&args.file, args.of.role(), ctx).await,
        }
    }
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Write the state to a file; only an earlier snapshot of the same group is replaced without a confirmation
    #[command(before_help = "Example:\n  dsctl raft snapshot save locks.snap")]
    Save(SnapshotSave),
    /// Restore the state from a file; later fencing tokens are larger than all earlier ones
    #[command(before_help = "Example:\n  dsctl raft snapshot restore locks.snap --yes")]
    Restore(SnapshotFile),
}

/// What to save, and where.
#[derive(Debug, Args)]
struct SnapshotSave {
    #[command(flatten)]
    to: SnapshotFile,
    /// DATA_DIR of a stopped node on this machine, read with the local `dsd`
    #[arg(long, value_name = "DIR", conflicts_with = "role")]
    from: Option<PathBuf>,
}

/// A file.
#[derive(Debug, Args)]
struct SnapshotFile {
    /// The file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    of: OfRole,
}
