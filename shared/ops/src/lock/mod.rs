//! The verbs of locks.
//!
//! Each program implements waiting for a lock itself: `dsctl` renews the lease and listens for
//! signals, whereas the HTTP gateway issues tickets.

mod acquire;
mod convert;
mod deadlocks;
mod events;
mod force_release;
pub(crate) mod holders;
mod list;
mod preempted;
mod raise_token;
pub mod refusal;
mod release;
mod renew;
pub mod request_id_reuse;
pub mod service;
mod show;
mod ticket;
mod validate;

pub use acquire::{
    Acquire, AcquireAll, AcquireOptions, GrantArgs, LockGrant, LockGrantList, ModeArgs, PolicyArg,
};
pub use convert::{Convert, LockConversion};
pub use deadlocks::{Deadlocks, LockWaitGraph};
pub use events::{Events, LockEvent, lock_of};
pub use force_release::{ForceRelease, LockForceRelease};
pub use holders::Holders;
pub use list::{List, LockList, LockOrder, holder_count, mode_cell, owners_cell, waiter_count};
pub use preempted::{PreemptedHolder, preempted_holders};
pub use raise_token::{LockToken, RaiseToken};
pub use release::{LockRelease, Release};
pub use renew::{LockRenewal, Renew};
pub use show::{Lock, Show};
pub use ticket::{Cancel, LockCancellation, LockTicket, Ticket};
pub use validate::{LockValidation, Validate};

/// The verbs of `lock`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! lock_verbs {
    ($then:ident) => {
        $then! { lock:
            // verb      dsctl    HTTP     effect    unknown name
            Acquire      own      own      Changes   Free;
            AcquireAll   none     own      Changes   Free;
            Ticket       none     own      Reads     Fails;
            Cancel       none     own      Changes   Fails;
            Release      own      derived  Changes   Fails;
            Renew        derived  derived  Changes   Fails;
            Run          own      none     Changes   Free;
            Convert      own      own      Changes   Fails;
            List         own      derived  Reads     Unnamed;
            Show         own      derived  Reads     Fails;
            Events       none     own      Reads     Unnamed;
            Validate     derived  derived  Reads     Fails;
            ForceRelease derived  derived  Changes   Fails;
            Deadlocks    derived  derived  Reads     Unnamed;
            RaiseToken   derived  derived  Changes   Unnamed;
        }
    };
}
