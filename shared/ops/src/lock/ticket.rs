//! Tickets, with which an HTTP caller keeps its place in a lock's wait queue between two requests.

use std::time::Duration;

use dsync_core::lock::SessionId;
use schemars::JsonSchema;
use serde::Serialize;

use super::PreemptedHolder;
use crate::view::View;
use crate::{Answer, Long, Parameters};

/// Go on waiting with a ticket
#[derive(Debug, Parameters)]
pub struct Ticket {
    /// The session of the ticket
    #[param(path)]
    pub session: SessionId,
    /// Time after which the answer is a ticket again; at most 20s
    #[param(default = "20s")]
    pub wait: Duration,
    /// A grant keeps the short lease of the ticket until it is renewed with a ttl, so that none is wasted on a caller that has died behind a proxy
    pub confirm: bool,
}

/// A place in the queue of a lock.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockTicket {
    /// Names the ticket.
    pub session: Long,
    /// Who waits.
    pub owner: String,
    /// The place, from 1.
    pub position: u32,
    /// The place is kept for this long.
    pub poll_within_ms: u64,
    /// The node that answered.
    pub served_by: String,
    /// In the first answer with `wound-wait`: the holders that this request preempts. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preempted: Vec<PreemptedHolder>,
}

impl Answer for LockTicket {
    const KIND: &'static str = "LockTicket";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("SESSION:session,POSITION:position")
            .with_name_field("session")
    }
}

/// Withdraw the request of a ticket, or release what it was granted
#[derive(Debug, Parameters)]
pub struct Cancel {
    /// The session of the ticket
    #[param(path)]
    pub session: SessionId,
}

/// A ticket that has ended.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockCancellation {
    /// Names the ticket.
    pub session: Long,
    /// Always true.
    pub cancelled: bool,
}

impl Answer for LockCancellation {
    const KIND: &'static str = "LockCancellation";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("SESSION:session,CANCELLED:cancelled")
            .with_name_field("session")
    }
}
