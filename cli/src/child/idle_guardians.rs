//! Keeps the guardians of finished commands for the next ones.
//!
//! A fork of `dsctl` costs more than a short command does, mostly in page faults afterwards.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::guardian::Guardian;
use super::{Child, poll_stop_signal};

/// How long a guardian may be idle. Each holds a copy of the memory that `dsctl` had at the fork.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The guardians that wait for a command, each with the time since when. They end on drop.
#[derive(Debug, Default)]
pub(crate) struct IdleGuardians(RefCell<Vec<(Instant, Guardian)>>);

impl IdleGuardians {
    /// Takes the guardian of a command that has ended, unless processes were left behind.
    pub(crate) fn reclaim(&self, child: &mut Child) {
        if let Some(guardian) = child.guardian.take_if(|guardian| guardian.is_idle()) {
            self.0.borrow_mut().push((Instant::now(), guardian));
        }
    }

    /// Returns the guardian that was used last, so that the others can expire.
    pub(super) fn take(&self) -> Option<Guardian> {
        let (_, guardian) = self.0.borrow_mut().pop()?;
        // A suspended guardian would block `dsctl`, which waits for its answer.
        if poll_stop_signal(guardian.pid).is_some() {
            guardian.dismiss();
            return None;
        }
        Some(guardian)
    }

    /// Keeps ending the guardians that have been idle for too long.
    pub(crate) async fn expire(&self) -> Infallible {
        loop {
            sleep(IDLE_MAX).await;
            let mut idle = self.0.borrow_mut();
            for (_, guardian) in idle.extract_if(.., |(since, _)| since.elapsed() >= IDLE_MAX) {
                guardian.dismiss();
            }
        }
    }
}

impl Drop for IdleGuardians {
    fn drop(&mut self) {
        for (_, guardian) in self.0.take() {
            guardian.dismiss();
        }
    }
}
