//! Keeps the guardians of finished commands for the next ones.
//!
//! A fork of `dsctl` costs more than a short command does, mostly in page faults afterwards.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::Child;
use super::guardian::Guardian;

/// The age at which a guardian gets no further command. Its commands inherit the priority, limits
/// and cgroup that `dsctl` had at the fork, and it holds a copy of the memory of that time.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The guardians that wait for a command. They end on drop.
#[derive(Debug, Default)]
pub(crate) struct IdleGuardians(RefCell<Vec<Guardian>>);

impl IdleGuardians {
    /// Takes the guardian of a command that has ended, unless processes were left behind.
    pub(crate) fn reclaim(&self, child: &mut Child) {
        self.0.borrow_mut().extend(child.guardian.take_if(|guardian| guardian.is_idle()));
    }

    /// Returns the guardian that was used last.
    pub(super) fn take(&self) -> Option<Guardian> {
        self.dismiss_old();
        self.0.borrow_mut().pop()
    }

    /// Keeps ending the guardians that are too old.
    pub(crate) async fn expire(&self) -> Infallible {
        loop {
            sleep(AGE_MAX).await;
            self.dismiss_old();
        }
    }

    fn dismiss_old(&self) {
        self.0.borrow_mut().extract_if(.., |it| it.age() >= AGE_MAX).for_each(Guardian::dismiss);
    }
}

impl Drop for IdleGuardians {
    fn drop(&mut self) {
        for guardian in self.0.take() {
            guardian.dismiss();
        }
    }
}
