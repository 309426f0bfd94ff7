//! Requests to the backing store that need no home and no cache line.

use std::time::Duration;

use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest,
};
use dsync_core::cache::edit::WITH_EDITS;
use dsync_core::{Code, Effect, Fault};
use tokio::time::Instant;

use super::remote_calls::{Answered, Cache, PAUSE, unexpected};

/// How long a request waits for a new store to raise its format.
const FORMING: Duration = Duration::from_secs(5);

impl Cache {
    /// Asks the backing store once.
    pub(super) async fn look(&self, query: Query, until: Instant) -> Result<QueryResult, Fault> {
        let reply = self.ask_memory(&StoreRequest::Look(query), until).await?;
        if let StoreReply::Found(found) = reply { Ok(found) } else { Err(unexpected()) }
    }

    /// Executes a command whose repetition does no harm.
    ///
    /// # Errors
    /// `Unavailable`, perhaps with an unknown effect.
    pub(super) async fn run(
        &self,
        command: Command,
        until: Instant,
    ) -> Result<CommandResult, Fault> {
        let sending = Box::pin(self.command(command, || Instant::now() < until));
        match tokio::time::timeout_at(until, sending).await {
            Ok((_, Answered::Done(done), _)) => Ok(done),
            Ok((_, Answered::NotDone(why), _)) => Err(self.unavailable(&why)),
            Ok((_, Answered::Unknown, _)) | Err(_) => {
                let late = self.unavailable("the backing store did not answer in time");
                Err(Fault { effect: Effect::Unknown, ..late })
            }
        }
    }

    /// Checks that the backing store has format 3.
    ///
    /// # Errors
    /// `Incompatible`: the upgrade is not finished. `Unavailable`: that is unknown.
    pub(super) async fn require_edits(&self, until: Instant) -> Result<(), Fault> {
        let backing = &self.shared.backing;
        let until = until.min(Instant::now() + FORMING);
        while backing.format() < WITH_EDITS {
            let is_settled = Box::pin(backing.is_format_settled(until)).await && self.has_view();
            if backing.format() >= WITH_EDITS {
                break;
            }
            if is_settled {
                let text =
                    "this needs the latest format: finish the upgrade of the cache nodes first";
                return Err(
                    Fault::new(Code::Incompatible, text).hint("see `dsctl cluster upgrade`")
                );
            }
            if Instant::now() >= until {
                return Err(self.unavailable(&format!("{} is not ready yet", backing.name())));
            }
            tokio::time::sleep(PAUSE * 5).await;
        }
        Ok(())
    }

    /// Whether the store has answered a heartbeat lately.
    pub(super) fn has_view(&self) -> bool {
        self.now() < self.shared.active.read().until
    }
}
