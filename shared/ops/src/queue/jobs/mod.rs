//! The verbs that act on a single job, which is selected by its id.

mod change;
mod release_all;
mod show;
mod status;

pub use change::{Cancel, ForceRelease, QueueJobChange, Reschedule, Run};
pub use release_all::ForceReleaseAll;
pub(super) use show::{Generation, send_lookup, wait_until_ended};
pub use show::{QueueJobEnd, Show, Wait};
pub use status::QueueJobStatus;

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;

use super::django_id;
use crate::{Backend, Parameters, Result, parse};

/// One job of a queue.
#[derive(Debug, Args, Parameters)]
struct NamedJob {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Id of the job, or the `result.id` of a Django task
    #[param(about = "Id of the job")]
    #[arg(value_parser = parse::job_id)]
    id: JobId,
}

impl NamedJob {
    /// Replaces the result id of a Django task by its job id.
    async fn resolve(self, backend: &dyn Backend) -> Result<Self> {
        Ok(Self { id: django_id::resolve(backend, &self.queue, &self.id).await?, ..self })
    }
}

/// The verbs of `queue job`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! job_verbs {
    ($then:ident) => {
        $then! { jobs:
            // verb      dsctl    HTTP     effect    unknown name
            Show         derived  derived  Reads     Fails;
            Wait         own      own      Reads     Fails;
            Cancel       derived  derived  Destroys  Fails;
            Run          derived  derived  Changes   Fails;
            Reschedule   derived  derived  Changes   Fails;
            ForceRelease derived  derived  Changes   Fails;
            ForceReleaseAll derived derived Changes  Fails;
        }
    };
}
