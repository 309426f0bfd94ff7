//! Finds out which cluster a backup is from, so that only a later backup of that cluster replaces it.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dsync::api::{AdminReply, AdminRequest};
use dsync::backup::{HEADER_MAX, Header};
use dsync_core::compat::format::Format;
use dsync_core::node::{ClusterId, Role};
use dsync_ops::node::NodeRoute;
use dsync_ops::{Backend as _, Served};

use super::archive::{self, Kind};
use super::queues;
use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::Result;
use crate::output;

/// The distance of the cluster trailer from the end of a snapshot. The memory trailer and the
/// checksum follow it.
const TRAILER_FROM_END: u64 = 16 + 16 + 8;
/// The first format whose snapshots contain the id of their cluster.
const FIRST_FORMAT_WITH_ID: Format = Format(7);

/// The Raft group that a snapshot is from, and its position in that group's log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(super) role: Role,
    pub(super) cluster: Option<ClusterId>,
    index: u64,
}

impl Origin {
    /// Returns the origin that a snapshot of this group would have now.
    pub(crate) async fn fetch(role: Role, route: &NodeRoute, ctx: &Ctx) -> Result<Self> {
        ctx.renew_time();
        let Served { reply, by } = ctx.admin_at(route, AdminRequest::RaftStatus).await?;
        let AdminReply::Raft(status) = reply else { return Err(unexpected_reply_failure(&by)) };
        Ok(Self { role, cluster: status.cluster, index: status.last_log_index })
    }

    /// Reads the origin of the snapshot in this range of a file, if there is one.
    pub(crate) fn read(file: &File, range: Range<u64>) -> Option<Self> {
        let mut head = [0; HEADER_MAX];
        file.read_at(&mut head, range.start).ok()?;
        let (Header { role, index, .. }, _) = Header::read(&head).ok()?;
        let mut trailer = [0; 16];
        file.read_exact_at(&mut trailer, range.end.checked_sub(TRAILER_FROM_END)?).ok()?;
        let id = trailer.strip_prefix(&ClusterId::BACKUP_MAGIC).and_then(|id| id.try_into().ok());
        Some(Self { role, cluster: id.map(u64::from_le_bytes).map(ClusterId), index })
    }

    /// Returns the origin of queues that are exported from this Redis store, which has no log.
    pub(super) const fn of_redis_queues(store: Option<ClusterId>) -> Self {
        Self { role: Role::Queue, cluster: store, index: 0 }
    }

    /// Reads the origin of a part of a backup, if it has one.
    pub(super) fn read_part(file: &File, kind: Kind, range: Range<u64>) -> Option<Self> {
        match kind {
            Kind::State(_) => Self::read(file, range),
            Kind::Queues => Some(Self::of_redis_queues(queues::read_store_id(file, &range))),
            Kind::Tokens => None,
        }
    }

    fn supersedes(self, old: Self) -> bool {
        let is_same_cluster = match old.cluster {
            Some(_) => self.cluster == old.cluster,
            // A cluster that was formed later cannot have written a snapshot without an id.
            None => self.cluster.is_some_and(|id| id.format() < FIRST_FORMAT_WITH_ID),
        };
        self.role == old.role && is_same_cluster && self.index >= old.index
    }
}

/// Returns the origins of all snapshots in a file, or `None` if it is no backup.
fn read_origins(file: &Path) -> Option<Vec<Origin>> {
    let file = File::open(file).ok()?;
    if let Some(origin) = Origin::read(&file, 0..file.metadata().ok()?.len()) {
        return Some(vec![origin]);
    }
    let ranges = archive::role_ranges(&file).filter(|ranges| !ranges.is_empty())?;
    ranges.into_iter().map(|(kind, range)| Origin::read_part(&file, kind, range)).collect()
}

/// Asks for confirmation if `file` holds anything that snapshots of `new` do not supersede.
pub(crate) fn confirm_replacement(file: &Path, new: &[Origin], ctx: &Ctx) -> Result<()> {
    if !output::has_contents(file) {
        return Ok(());
    }
    let what = match read_origins(file) {
        None => "exists, and is not a readable backup".to_owned(),
        Some(old) => {
            let mut old = old.into_iter();
            let lost = old.find(|old| !new.iter().any(|new| new.supersedes(*old)));
            let Some(Origin { role, .. }) = lost else { return Ok(()) };
            if new.iter().any(|new| new.role == role) {
                "is a backup of another cluster, or of a later state".to_owned()
            } else {
                format!("has the data of the {role} nodes, which this backup would lack")
            }
        }
    };
    output::confirm(&format!("{} {what}. Replace it?", file.display()), ctx.settings.yes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_without_an_id_is_superseded_only_by_an_older_cluster_that_has_advanced() {
        let old = Origin { role: Role::Lock, cluster: None, index: 100 };
        let new = |format, index| Origin {
            cluster: Some(ClusterId::formed_at(Format(format), 1 << 20)),
            index,
            ..old
        };
        let all = [new(6, 100), new(6, 99), new(7, 100)];
        assert_eq!(all.map(|new| new.supersedes(old)), [true, false, false]);
    }
}
