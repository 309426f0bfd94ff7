//! Messages, conditions and suggested fixes for storage errors in DATA_DIR.

use std::io;
use std::path::Path;
use std::sync::Arc;

use dsync_core::problem::phrases::{BELONGS_TO, IN_USE};
use dsync_core::problem::{Condition, Explanation, Fix};

use super::fs::REJOIN;
use super::identity::IdentityError;
use super::log::{LogError, LogFailure};
use super::snapshot::{self, SnapshotError};

const NEWER: &str = "start the newer version";

/// Converts a storage error into an explanation for the operator.
pub fn explain(error: &io::Error) -> Explanation {
    let known = error.get_ref().and_then(|inner| {
        (inner.downcast_ref().map(IdentityError::explanation))
            .or_else(|| inner.downcast_ref().map(LogError::explanation))
            .or_else(|| inner.downcast_ref().map(|it: &Arc<LogError>| it.explanation()))
            .or_else(|| inner.downcast_ref().map(LogFailure::explanation))
            .or_else(|| inner.downcast_ref().map(SnapshotError::explanation))
    });
    known.unwrap_or_else(|| Explanation::new(error.to_string()))
}

/// Explains a failed system call on a file.
pub fn explain_file_error(doing: &str, path: &Path, error: &io::Error) -> Explanation {
    let kind = error.kind();
    let is_denied = kind == io::ErrorKind::PermissionDenied;
    let what = Explanation::new(format!("cannot {doing} {}: {error}", path.display()))
        .with_condition(Condition::FileError { is_denied });
    if kind == io::ErrorKind::StorageFull
        && let Some(fix) = super::fs::inode_shortage_hint(path)
    {
        what.with_fix_in_message(Fix::start(fix))
    } else if matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        what.with_fix_in_message("free space on that disk, then start the node again")
    } else if kind == io::ErrorKind::ReadOnlyFilesystem {
        what.with_fix_in_message(Fix::start("mount that disk writable, or set another DATA_DIR"))
    } else if is_denied {
        what.with_fix_in_message(Fix::start(
            "give the user of this process write access, or set another DATA_DIR",
        ))
    } else {
        what
    }
}

fn explain_data_dir_in_use(what: &str) -> Explanation {
    Explanation::new(format!("{what} {IN_USE}"))
        .with_condition(Condition::DataDirInUse)
        .with_fix_in_message(Fix::start("stop that one, or set another DATA_DIR"))
}

/// Appends the instructions for rejoining the cluster to advice about damaged or missing data.
fn with_rejoin_advice(first: &str) -> String {
    format!("{first}. {REJOIN}")
}

impl IdentityError {
    /// Explains why the node cannot start, and how to fix it.
    pub fn explanation(&self) -> Explanation {
        let of_dir =
            |dir: &Path, what: &str| Explanation::new(format!("DATA_DIR {} {what}", dir.display()));
        match self {
            Self::Io { doing, path, source } => explain_file_error(doing, path, source),
            Self::InUse(dir) => explain_data_dir_in_use(&format!("DATA_DIR {}", dir.display())),
            Self::Foreign { path, names } => {
                of_dir(path, &format!("is not a data directory of dsync, it contains {names}"))
                    .with_fix_in_message(Fix::start("set DATA_DIR to an empty or new directory"))
            }
            Self::Lost(dir) => of_dir(dir, "contains a log but no file `identity`")
                .with_fix_in_message(with_rejoin_advice("restore it")),
            Self::LogLost { dir, cluster } => Explanation::new(format!(
                "{} contains no log, but DATA_DIR {} belongs to a node of cluster {cluster}: this \
                 node has lost its votes and entries, and must not vote under its old raft id",
                dir.join("log").display(),
                dir.display()
            ))
            .with_fix_in_message(with_rejoin_advice(
                "Restore the files of the folder (is their disk mounted?)",
            )),
            Self::OtherNode { path, found, wanted } => {
                of_dir(path, &format!("{BELONGS_TO}{found:?}, this is node {wanted:?}"))
                    .with_condition(Condition::DataDirOfNode { node: found.clone() })
                    .with_fix_in_message(Fix::start(format!(
                        "set DATA_DIR to this node's own directory, or NODE_ID to {found:?}"
                    )))
            }
            Self::OtherRole { path, found, wanted } => of_dir(
                path,
                &format!("belongs to a {found} node, this is a {wanted} node"),
            )
            .with_fix_in_message(format!(
                "set DATA_DIR to this node's own directory, or start it with --node-type {found}"
            )),
            Self::OtherCluster { path, found, wanted } => {
                Explanation::new(format!("this node belongs to cluster {found}, not to {wanted}"))
                    .with_fix_in_message(format!(
                        "to move it there, stop it, move {} away and start it again",
                        path.display()
                    ))
            }
            Self::Halted(why) => why.explanation(),
            Self::Damaged { path, why } => Explanation::new(format!(
                "{} is damaged or was written by a later version ({why})",
                path.display()
            ))
            .with_fix_in_message(with_rejoin_advice("restore a good copy")),
        }
    }
}

impl LogError {
    /// Explains why the log cannot be used.
    pub fn explanation(&self) -> Explanation {
        let of_file =
            |file: &Path, what: String| Explanation::new(format!("{} {what}", file.display()));
        match self {
            Self::Io { doing, path, source } => explain_file_error(doing, path, source),
            Self::Damaged { path, offset, detail } => of_file(
                path,
                format!("is damaged at byte {offset}: {detail}"),
            )
            .detail("This was not caused by an interrupted write: the data had been synced to disk")
            .detail("Nothing was changed")
            .with_fix_in_message(with_rejoin_advice("Check the disk")),
            Self::Shorter { path, what, wanted } => of_file(
                path,
                format!("{what}: {wanted} bytes of it were on disk when this node stopped"),
            )
            .detail("Nothing was changed")
            .with_fix_in_message(with_rejoin_advice("Restore the file if there is a copy")),
            Self::Missing { path, first, last } => Explanation::new(format!(
                "entries {first} to {last} are missing: no file before {} contains them",
                path.display()
            ))
            .with_fix_in_message(with_rejoin_advice("Restore the removed files")),
            Self::Format { path, offset, format, known } => of_file(
                path,
                format!("has format {format} at byte {offset}, this version reads format {known}"),
            )
            .with_fix_in_message(NEWER),
            Self::InUse { path } => explain_data_dir_in_use(&path.display().to_string()),
            Self::TooLarge { index, size, max } => Explanation::new(format!(
                "entry {index} has {size} bytes, the limit of the log is {max}: send smaller commands"
            )),
            Self::Hole { index, last } => {
                format!("entry {index} does not follow the last entry {last}").into()
            }
            Self::Encode(error) => format!("cannot encode a record: {error}").into(),
        }
    }
}

impl SnapshotError {
    /// Explains why the snapshots cannot be used.
    pub fn explanation(&self) -> Explanation {
        match self {
            Self::Io { doing, path, source } => explain_file_error(doing, path, source),
            Self::Damaged { path, why } => {
                Explanation::new(format!("snapshot {} is damaged: {why}", path.display()))
                    .detail("An older one cannot replace it, because the log starts after it")
                    .with_fix_in_message(with_rejoin_advice("Check the disk"))
            }
            Self::Format { path, format } => Explanation::new(format!(
                "snapshot {} has format {format}, this version reads format {}",
                path.display(),
                snapshot::FORMAT
            ))
            .with_fix_in_message(NEWER),
            Self::Missing { dir, covered, purged } => {
                let found = covered.map_or_else(
                    || "no snapshot".to_owned(),
                    |index| format!("only a snapshot of the entries up to {index}"),
                );
                Explanation::new(format!(
                    "{} contains {found}, but the log of this node starts after entry {purged}: a \
                     snapshot was removed",
                    dir.display()
                ))
                .with_fix_in_message(with_rejoin_advice("Restore it"))
            }
            Self::OutOfOrder { offset, expected } => {
                format!("received a piece of a snapshot at {offset}, expected it at {expected}")
                    .into()
            }
        }
    }
}
