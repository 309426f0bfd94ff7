//! Implements restoring a backup in the reference model.

use std::collections::BTreeMap;

use dsync_core::lock::{Mode, SessionId};

use super::{HeldGrant, Keeper, Reference, Session, are_compatible};

impl Reference {
    /// Restores a backup, and continues the counters from `floor`. Only the first restore of
    /// another cluster's backup adds any state, and that backup is passed as `foreign`.
    pub(crate) fn restore(&mut self, foreign: Option<&Self>, floor: u64) {
        (self.last_token, self.last_session, self.term) = (floor, floor, 0);
        let Some(backup) = foreign else { return };
        let mut sessions = backup.sessions.clone();
        sessions.sort_by_key(|s| s.id);
        let mut ids = BTreeMap::new();
        for session in sessions {
            let mut id = session.id;
            if self.session(id).is_some() {
                self.last_session += 1;
                id = SessionId(self.last_session);
            }
            ids.insert(session.id, id);
            let end = (session.expires + self.now).saturating_sub(backup.now);
            let expires =
                if session.keeper == Keeper::Cluster { end } else { self.now + session.ttl };
            self.sessions.push(Session { id, expires, short: None, ..session });
        }
        let mut grants = backup.grants.clone();
        grants.sort_by_key(|g| g.token);
        for grant in grants {
            if self.has_room_for(&grant) {
                let mut guests: Vec<_> = grant.guests.iter().map(|id| ids[id]).collect();
                guests.sort();
                let hold_until =
                    grant.hold_until.map(|t| (t + self.now).saturating_sub(backup.now));
                let session = ids[&grant.session];
                let sharers = grant.sharers.iter().filter_map(|id| ids.get(id)).copied().collect();
                let grant = HeldGrant { session, hold_until, sharers, guests, ..grant };
                self.grants.push(HeldGrant { wound: None, ..grant });
            }
        }
    }

    fn has_room_for(&self, grant: &HeldGrant) -> bool {
        let held = self.grants.iter().filter(|g| g.lock == grant.lock).map(|g| (g.token, g.mode));
        let lost = self.lost.iter().filter(|l| l.lock == grant.lock).map(|l| (l.token, l.mode));
        let (tokens, mut modes): (Vec<_>, Vec<_>) = held.chain(lost).unzip();
        modes.push(grant.mode);
        let wants = self.tickets.iter().flat_map(|t| &t.wants).map(|(want, _)| want);
        let mut all = wants.filter(|w| w.lock == grant.lock).map(|w| w.mode).chain(modes.clone());
        let disagrees = |other| match (grant.mode, other) {
            (Mode::Permits { of, .. }, Mode::Permits { of: theirs, .. }) => of != theirs,
            _ => false,
        };
        !tokens.contains(&grant.token) && are_compatible(&modes) && !all.any(disagrees)
    }
}
