//! The encoding of optional record fields in snapshots of format 3. Later formats store these
//! fields in appendices.

use serde::{Deserialize, Serialize};

use crate::collections::tree::Tree;
use crate::lock::levels::{Expired, Renewer};
use crate::lock::notes::GrantNote;
use crate::lock::state::{State, TicketId, TicketOptions};
use crate::lock::waiting_lease::WaitingLease;
use crate::lock::{SessionId, Token};
use crate::protocol::name::Name;

/// The fields that format 3 adds to sessions, grants and tickets. Except for notes, only
/// non-default values are listed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Format3 {
    renewers: Vec<(SessionId, Renewer)>,
    expired: Vec<(Name, Token, Expired)>,
    /// The note of each grant, ordered by lock and token.
    notes: Vec<GrantNote>,
    with_max_hold: Vec<SessionId>,
    tickets: Vec<(TicketId, TicketOptions)>,
    waiting_leases: Tree<SessionId, WaitingLease>,
}

impl Format3 {
    pub(crate) fn from_state(state: &State) -> Self {
        let renewers = state.nesting.iter().map(|(id, nesting)| (*id, nesting.renewer));
        let expired = state.locks.iter().flat_map(|(name, lock)| {
            let grants = lock.holders.iter().filter(|(_, held)| held.expired != Expired::default());
            grants.map(|(token, held)| (name.clone(), *token, held.expired.clone()))
        });
        let grants = state.locks.values().flat_map(|lock| lock.holders.values());
        let with_max_hold = state.nesting.iter().filter(|(_, nesting)| nesting.has_max_hold);
        let tickets = state.tickets.iter().map(|(id, ticket)| (*id, ticket.options.clone()));
        Self {
            renewers: renewers.filter(|(_, renewer)| *renewer != Renewer::default()).collect(),
            expired: expired.collect(),
            notes: grants.map(|held| held.note.clone()).collect(),
            with_max_hold: with_max_hold.map(|(id, _)| *id).collect(),
            tickets: tickets.filter(|(_, options)| *options != TicketOptions::default()).collect(),
            waiting_leases: state.waiting_leases.clone(),
        }
    }

    pub(crate) fn restore_fields_into(self, state: &mut State) {
        for (id, renewer) in self.renewers {
            if let Some(nesting) = state.nesting.get_mut(&id) {
                nesting.renewer = renewer;
            }
        }
        for (name, token, expired) in self.expired {
            let lock = state.locks.get_mut(&name);
            if let Some(held) = lock.and_then(|lock| lock.holders.get_mut(&token)) {
                held.expired = expired;
            }
        }
        let grants = state.locks.values_mut().flat_map(|lock| lock.holders.values_mut());
        grants.zip(self.notes).for_each(|(held, note)| held.note = note);
        for id in self.with_max_hold {
            if let Some(nesting) = state.nesting.get_mut(&id) {
                nesting.has_max_hold = true;
            }
        }
        for (id, options) in self.tickets {
            if let Some(ticket) = state.tickets.get_mut(&id) {
                ticket.options = options;
            }
        }
        state.waiting_leases = self.waiting_leases;
    }
}
