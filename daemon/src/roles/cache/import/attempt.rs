//! Advances the import on the leader, until it ends or something fails.
//!
//! Nothing is retried here. After any failure, the caller reads the progress again, and the next
//! attempt continues from there on a new connection.

use std::time::Duration;

use dsync_core::cache::command::{Command, CommandResult, StoreReply, StoreRequest, Task};
use dsync_core::cache::import::layout::{
    FencePage, Head, Heir, KeyPage, Plan, Request, scan_cursor,
};
use dsync_core::cache::import::{Change, Footprint, Obstacle, Phase, Progress, Step};
use dsync_core::protocol::error::CausedFault;
use tokio::time::{Instant, sleep_until};

use super::source::{Connection, Source};
use crate::roles::cache::backing::RaftBacking;

/// Timeout for committing a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Pause after a failure to clean up Redis. The cache is serving by then, so there is no hurry.
const CLEANUP_PAUSE: Duration = Duration::from_secs(2);
/// If the data does not fit, the pause is this many times as long as measuring it took, because
/// queues may share the server.
const MEASURE_PAUSE_FACTOR: u32 = 10;
/// Interval at which the progress is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Why an attempt has ended early.
#[derive(Debug)]
enum Interrupted {
    /// The import cannot continue until something changes, and is tried again after the pause.
    Blocked(Obstacle, Duration),
    /// A step was not applied, or may not have been.
    Outdated,
}

impl From<Obstacle> for Interrupted {
    fn from(obstacle: Obstacle) -> Self {
        Self::Blocked(obstacle, RETRY_PAUSE)
    }
}

/// Commits a step, and returns whether the machine applied it.
pub(super) async fn propose(
    backing: &RaftBacking,
    step: Step,
    until: Instant,
) -> Result<bool, CausedFault> {
    Ok(execute(backing, step, until).await? == StoreReply::Done(CommandResult::Is(true)))
}

async fn execute(
    backing: &RaftBacking,
    step: Step,
    until: Instant,
) -> Result<StoreReply, CausedFault> {
    backing.ask(&StoreRequest::Do(Task::Log(Command::Import(step))), until).await
}

/// An unbroken series of steps by one leader.
#[derive(Debug)]
pub(super) struct Attempt<'a> {
    backing: &'a RaftBacking,
    /// The progress after this attempt's last step.
    progress: Progress,
    logged_at: Instant,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(backing: &'a RaftBacking, progress: Progress) -> Self {
        Self { backing, progress, logged_at: Instant::now() }
    }

    /// Does what is due. Returns the pause before the next attempt, or `None` if there is nothing
    /// for this node to do.
    pub(super) async fn run(mut self, source: Option<&Source>, is_new: bool) -> Option<Duration> {
        let result = match self.progress.status.phase {
            Phase::NotBegun => {
                source.filter(|_| is_new)?;
                self.commit(Change::Begin).await
            }
            Phase::Checking | Phase::Keys | Phase::Fences => self.import(source).await,
            Phase::Imported | Phase::Skipped => {
                self.release(source.filter(|_| !self.progress.status.is_released)?).await
            }
        };
        Some(match result {
            Ok(()) => Duration::ZERO,
            Err(Interrupted::Outdated) => RETRY_PAUSE,
            Err(Interrupted::Blocked(obstacle, pause)) if self.progress.is_running() => {
                self.report(obstacle).await;
                pause
            }
            Err(Interrupted::Blocked(obstacle, _)) => {
                tracing::debug!("cannot clean up the cache in Redis yet: {}", obstacle.reason);
                CLEANUP_PAUSE
            }
        })
    }

    async fn report(&mut self, obstacle: Obstacle) {
        if self.progress.status.obstacle.as_ref() == Some(&obstacle) {
            return;
        }
        let (reason, fix) = (obstacle.reason.clone(), obstacle.fix_or_skip());
        if self.commit(Change::Block(obstacle)).await.is_ok() {
            tracing::warn!("the cache cannot import its values from Redis: {reason}; {fix}");
        }
    }

    async fn import(&mut self, source: Option<&Source>) -> Result<(), Interrupted> {
        let source = source.ok_or_else(|| {
            Obstacle::new(
                "the settings of the leader name no Redis",
                "restart all cache nodes with the Redis settings that they had",
            )
        })?;
        let heir = self.heir(source)?;
        let mut connection = source.connect().await?;
        let head = connection.head().await?;
        match heir.plan(&head, &self.progress)? {
            Plan::Finish => self.finish_without_values().await,
            Plan::Skip => self.skip_outdated_values().await,
            Plan::Restart => self.restart().await,
            Plan::Claim => self.claim(&mut connection, &heir, &head).await,
            Plan::Resume => self.copy(&mut connection, &head).await,
        }
    }

    async fn finish_without_values(&mut self) -> Result<(), Interrupted> {
        self.commit(Change::Finish).await?;
        tracing::info!("Redis has no cached values to import");
        Ok(())
    }

    async fn skip_outdated_values(&mut self) -> Result<(), Interrupted> {
        self.commit(Change::Skip).await?;
        tracing::warn!(
            "an earlier cluster has already imported the values in Redis: the cache starts empty"
        );
        Ok(())
    }

    async fn restart(&mut self) -> Result<(), Interrupted> {
        tracing::warn!("Redis has lost this cluster's claim: the import starts again");
        self.commit(Change::Begin).await
    }

    fn heir(&self, source: &Source) -> Result<Heir, Interrupted> {
        let cluster = self.backing.engine().transport().cluster();
        cluster.map(|cluster| source.heir(cluster)).ok_or(Interrupted::Outdated)
    }

    async fn claim(
        &mut self,
        connection: &mut Connection,
        heir: &Heir,
        unclaimed: &Head,
    ) -> Result<(), Interrupted> {
        let begun = Instant::now();
        let size = self.measure(connection).await?;
        let fits = size.check_fits(self.backing.key_limit(), unclaimed.policy.unwrap_or_default());
        let pause = RETRY_PAUSE.max(begun.elapsed() * MEASURE_PAUSE_FACTOR);
        fits.map_err(|obstacle| Interrupted::Blocked(obstacle, pause))?;

        let claim = heir.claim(self.progress.attempt);
        let head = connection.claim(&claim).await?;
        if head.claim != Some(claim) {
            return Err(Interrupted::Outdated);
        }
        let Head { policy, version, unstored_versions, .. } = head;
        self.commit(Change::State { policy, version, unstored_versions, keys: size.keys }).await?;
        tracing::info!(keys = size.keys, bytes = size.bytes, "importing the cache from Redis");
        Ok(())
    }

    async fn measure(&mut self, connection: &mut Connection) -> Result<Footprint, Obstacle> {
        let mut size = Footprint::default();
        let mut after = None;
        loop {
            let request = Request::Keys { claim: None, after: after.as_ref() };
            let mut page = connection.ask(request, KeyPage::decode).await?;
            self.backing.engine().peek(|state| state.machine().pin_data(&mut page.entries));
            for entry in &page.entries {
                size.add_key(entry);
            }
            if self.is_log_due() {
                tracing::info!("the cache has checked {} keys in Redis", size.keys);
            }
            after = page.cursor;
            if after.is_none() {
                break;
            }
        }
        let mut cursor = 0;
        loop {
            let request = Request::Fences { claim: None, cursor };
            let page = connection.ask(request, FencePage::decode).await?;
            for (key, _) in &page.fences {
                size.add_fence(key);
            }
            cursor = page.cursor;
            if cursor == 0 {
                return Ok(size);
            }
        }
    }

    async fn copy(&mut self, connection: &mut Connection, head: &Head) -> Result<(), Interrupted> {
        // The old nodes serve reads until their leases end. The margin allows for slow clocks.
        let lease = Duration::from_millis(head.lease_ms);
        let leases_end = Instant::now() + lease + lease / 8;
        let claim = head.claim.as_deref();
        while self.progress.status.phase == Phase::Keys {
            let request = Request::Keys { claim, after: self.progress.cursor.as_ref() };
            let KeyPage { mut entries, cursor } = connection.ask(request, KeyPage::decode).await?;
            self.backing.engine().peek(|state| state.machine().pin_data(&mut entries));
            self.commit_page(Change::Keys { entries, cursor }).await?;
        }
        // A scan cannot continue on another server, so each attempt copies all fences.
        let mut cursor = 0;
        loop {
            let page = connection.ask(Request::Fences { claim, cursor }, FencePage::decode).await?;
            self.commit_page(Change::Fences(page.fences)).await?;
            cursor = page.cursor;
            if cursor == 0 {
                break;
            }
        }
        sleep_until(leases_end).await;
        self.commit(Change::Finish).await?;
        self.log_result();
        Ok(())
    }

    fn log_result(&self) {
        let status = &self.progress.status;
        if status.left_out == 0 {
            tracing::info!("{status}");
        } else {
            let limit = self.backing.key_limit();
            tracing::warn!(
                "{status}; its limit is {limit} bytes, from CACHE_MEMORY_BYTES or the node's \
                 memory budget, whichever allows less"
            );
        }
    }

    /// Marks the data in Redis as outdated, and deletes it if it was imported.
    async fn release(&mut self, source: &Source) -> Result<(), Interrupted> {
        let heir = self.heir(source)?;
        let mut connection = source.connect().await?;
        let head = connection.claim(&heir.final_claim()).await?;
        if self.progress.status.phase == Phase::Imported
            && let Some(claim) = heir.own_final_claim(&head)
        {
            let mut cursor = 0;
            loop {
                cursor = connection.ask(Request::Delete { claim, cursor }, scan_cursor).await?;
                if cursor == 0 {
                    break;
                }
            }
        }
        self.commit(Change::Release).await?;
        tracing::info!("the cache no longer needs Redis");
        Ok(())
    }

    async fn commit_page(&mut self, page: Change) -> Result<(), Interrupted> {
        self.backing.engine().check_disks().map_err(|_| {
            Obstacle::new("the disks of the cache nodes are nearly full", "free space in DATA_DIR")
        })?;
        self.commit(page).await?;
        if self.is_log_due() {
            tracing::info!("{}", self.progress.status);
        }
        Ok(())
    }

    /// Commits the next step, and fails unless it directly follows this attempt's previous one.
    async fn commit(&mut self, change: Change) -> Result<(), Interrupted> {
        let position = self.progress.position;
        let until = Instant::now() + STEP_TIMEOUT;
        let reply = execute(self.backing, Step { position, change }, until).await;
        if let Ok(StoreReply::Done(CommandResult::Full { .. })) = reply {
            // The data has grown or the limit has shrunk. A new check names the memory that is needed.
            drop(execute(self.backing, Step { position, change: Change::Begin }, until).await);
        }
        let progress = self.backing.engine().peek(|state| state.machine().import().clone());
        if !matches!(reply, Ok(StoreReply::Done(CommandResult::Is(true))))
            || progress.position != position + 1
        {
            return Err(Interrupted::Outdated);
        }
        self.progress = progress;
        Ok(())
    }

    fn is_log_due(&mut self) -> bool {
        let is_due = self.logged_at.elapsed() >= LOG_INTERVAL;
        if is_due {
            self.logged_at = Instant::now();
        }
        is_due
    }
}
