//! Begins and ends [loads](crate::cache::marks), and removes fences.

use super::{Executor, TooSlow};
use crate::cache::command::{CommandResult, WriteId};
use crate::cache::keyspace::Stop;
use crate::cache::marks::Load;
use crate::cache::op::Key;
use crate::cache::stream::Refusal;

impl Executor<'_> {
    pub(super) fn claim_load(
        &mut self,
        key: &Key,
        id: WriteId,
        lease_ms: u64,
    ) -> Result<CommandResult, TooSlow> {
        let (used, setup) = (self.keyspace.used_bytes(), self.keyspace.setup);
        let full = CommandResult::Full { used, limit: setup.limit };
        if !setup.has_room {
            return Ok(full);
        }
        let claimed = self.keyspace.atomically(|keyspace| {
            let load = keyspace.mark(key).load;
            if keyspace.exists(key) || load.is_some_and(|load| load.holder != id) {
                return CommandResult::Is(false);
            }
            keyspace.totals.version += u64::from(load.is_none());
            let ticket = load.map_or(keyspace.totals.version, |load| load.ticket);
            let load = Load { ticket, holder: id, until: setup.now.saturating_add(lease_ms) };
            keyspace.update_mark(key, |mark| mark.load = Some(load));
            CommandResult::Claimed(ticket)
        });
        match claimed {
            Ok(result) => Ok(result),
            Err(Stop::TooSlow) => Err(TooSlow),
            // The caller asks again, as after a race with another loader.
            Err(Stop::Interrupted) => Ok(CommandResult::Is(false)),
            Err(Stop::Refused(Refusal::NoRoom(bytes))) => Ok(CommandResult::NoRoom(bytes)),
            Err(Stop::Refused(_)) => Ok(full),
        }
    }

    pub(super) fn renew_load(&mut self, key: &Key, ticket: u64, lease_ms: u64) -> bool {
        let Some(load) = self.keyspace.mark(key).load.filter(|load| load.ticket == ticket) else {
            return false;
        };
        let until = self.keyspace.setup.now.saturating_add(lease_ms);
        let renewed = (lease_ms > 0).then_some(Load { until, ..load });
        self.keyspace.update_mark(key, |mark| mark.load = renewed);
        true
    }

    pub(super) fn clear_fence(&mut self, key: &Key) -> bool {
        let has_fence = self.keyspace.mark(key).fence.is_some();
        self.keyspace.update_mark(key, |mark| mark.fence = None);
        has_fence
    }
}
