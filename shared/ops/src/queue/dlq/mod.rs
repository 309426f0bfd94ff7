//! The verbs that inspect, redrive and purge the dead letters of a queue.

mod errors;
mod filter;
mod list;
mod redrive;
mod show;

pub use errors::{Errors, QueueErrorList};
pub use filter::for_each_dead_letter;
pub use list::{List, QueueDeadLetterList};
pub use redrive::{Purge, Redrive};
pub use show::Show;

/// The verbs of `queue dlq`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! dlq_verbs {
    ($then:ident) => {
        $then! { dlq:
            // verb dsctl    HTTP     effect    unknown name
            List    derived  derived  Reads     Fails;
            Show    derived  derived  Reads     Fails;
            Errors  none     derived  Reads     Fails;
            Redrive derived  derived  Changes   Fails;
            Purge   derived  derived  Destroys  Fails;
        }
    };
}
