//! Raises the process's limit on open files and sockets.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit as far as possible, and returns it.
///
/// Systems start processes with a low limit for compatibility, and let them raise it.
pub fn raise() -> usize {
    let before = getrlimit(Resource::Nofile);
    let highest = before.maximum.into_iter().chain(crate::platform::OPEN_FILES_MAX).min();
    let wanted = Rlimit { current: highest, maximum: before.maximum };
    if before.current.is_some_and(|current| highest.is_none_or(|highest| current < highest))
        && let Err(error) = setrlimit(Resource::Nofile, wanted)
    {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    // `None` means that there is no limit.
    let now = getrlimit(Resource::Nofile).current;
    now.and_then(|most| usize::try_from(most).ok()).unwrap_or(usize::MAX)
}
