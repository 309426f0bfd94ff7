//! Recognizes the pushes of running jobs, which nodes accept even when their memory is full.

use std::sync::LazyLock;

tokio::task_local! {
    static IN_HANDLER: ();
}

/// Runs the handler of a job.
pub(super) async fn in_handler<T>(handler: impl Future<Output = T>) -> T {
    IN_HANDLER.scope((), handler).await
}

/// Whether the caller is the handler of a job, or a program that `dsctl queue work` has started.
pub(super) fn is_in_job() -> bool {
    static IS_JOB_PROCESS: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("DSYNC_JOB_ID").is_some());
    *IS_JOB_PROCESS || IN_HANDLER.try_with(|()| ()).is_ok()
}
