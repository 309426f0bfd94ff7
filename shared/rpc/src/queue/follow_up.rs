//! Detects pushes that are made from inside a running job. These follow-up pushes may use a memory
//! reserve, so nodes can accept them when other pushes are refused.

use std::sync::LazyLock;

tokio::task_local! {
    static IN_HANDLER: ();
}

/// Runs a job's handler in a scope in which [`is_called_from_job`] returns true.
pub(super) async fn run_in_job_scope<T>(handler: impl Future<Output = T>) -> T {
    IN_HANDLER.scope((), handler).await
}

/// Returns whether the caller is the handler of a job, or a program that `dsctl queue work` has
/// started.
pub(super) fn is_called_from_job() -> bool {
    static IS_JOB_PROCESS: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("DSYNC_JOB_ID").is_some());
    *IS_JOB_PROCESS || IN_HANDLER.try_with(|()| ()).is_ok()
}
