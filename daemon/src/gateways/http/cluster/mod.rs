//! The doctor and log routes, which are not generated from a table of verbs.

mod health;

use dsync_ops::doctor::{self, DoctorReport};
use dsync_ops::{Parameters, Route, logs};

use super::route::Endpoint;

/// Find out what is wrong with the cluster, and how to fix it
#[derive(Parameters)]
struct Health {
    /// Leave out the check that counts every job, which is slow if there are many
    quick: bool,
    /// Leave out a check, or a family such as DS-WORK; may be repeated
    skip: Vec<String>,
}

/// Returns the doctor and log endpoints.
pub(super) fn endpoints() -> [Endpoint; 5] {
    [
        Endpoint::new::<Health>(
            Route::get("/v1/doctor/cluster/health"),
            |to| to.add_document::<DoctorReport>(200),
            |context| Box::pin(health::health(context)),
        ),
        Endpoint::derived::<doctor::List>(),
        Endpoint::derived::<doctor::Explain>(),
        Endpoint::derived::<logs::Logs>(),
        Endpoint::derived::<logs::Events>(),
    ]
}
