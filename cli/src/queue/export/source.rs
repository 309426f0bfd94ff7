//! Reads a queue page by page, and writes the lines of its export.

use dsync_core::protocol::name::Name;
use dsync_core::queue::export::{Census, FETCH_MAX, JobKey};
use dsync_core::queue::{
    IfExists, JobDetails, Limits, NewJob, Query, QueryResult, State, Stats, Totals,
};
use dsync_ops::queue::cron;
use dsync_ops::queue::service::{fetch_details, fetch_report, get, query};

use super::Sink;
use super::format::{self, End, Head, Line, ScheduleLine, VERSION};
use crate::ctx::Ctx;
use crate::error::Result;

/// A summary of what an export has written.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub(super) counts: End,
    pub(super) has_changed: bool,
}

/// An export in progress.
pub(super) struct Source<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    sink: &'a mut Sink,
    copied: Copied,
}

impl<'a> Source<'a> {
    pub(super) fn new(ctx: &'a Ctx, queue: &'a Name, sink: &'a mut Sink) -> Self {
        Self { ctx, queue, sink, copied: Copied::default() }
    }

    /// Writes the whole export: the header, the jobs, the schedules and the end line.
    pub(super) async fn write_export(
        mut self,
        with_dead: bool,
        cluster: Option<String>,
    ) -> Result<Copied> {
        let ctx = self.ctx;
        let queue = self.queue;
        ctx.renew_time();
        let before = get(ctx, queue).await?.found;
        let settings = fetch_details(ctx, queue).await?.and_then(|details| details.settings);
        let report = fetch_report(ctx, queue, None).await?;
        let head = Head {
            version: VERSION,
            queue: queue.to_string(),
            cluster,
            paused: before.paused.clone(),
            limits: (before.limits != Limits::default()).then(|| before.limits.clone().into()),
            settings: settings.map(Into::into),
            warn_after_ms: report.as_ref().and_then(|it| it.warn_after_ms),
            deletes_dead_letters: report.is_some_and(|it| it.memory.deletes_dead_letters),
        };
        self.sink.write(ctx, &Line::Export(head).json_line())?;
        let keys = self.list_job_keys(with_dead).await?;
        let is_limited = settings.is_some_and(|settings| settings.max_per_group > 0);
        self.export_jobs(&keys, with_dead, is_limited).await?;
        self.export_schedules().await?;
        ctx.renew_time();
        self.copied.has_changed =
            activity_counters(&get(ctx, queue).await?.found) != activity_counters(&before);
        self.sink.write(ctx, &Line::End(self.copied.counts).json_line())?;
        Ok(self.copied)
    }

    /// Returns the keys of all jobs, in export order.
    async fn list_job_keys(&self, with_dead: bool) -> dsync_ops::Result<Vec<JobKey>> {
        let read = |result| if let QueryResult::Census(page) = result { Some(page) } else { None };
        let mut census = Census::new(self.queue.clone(), with_dead);
        while let Some(next) = census.query() {
            self.ctx.renew_time();
            census.add_page(query(self.ctx, next, read).await?.found)?;
        }
        Ok(census.keys())
    }

    /// Fetches the current state of the jobs in `keys` and writes it to the export. Skips jobs that
    /// no longer exist.
    async fn export_jobs(
        &mut self,
        mut keys: &[JobKey],
        with_dead: bool,
        is_limited: bool,
    ) -> Result<()> {
        let read = |result| {
            let QueryResult::Fetched(page) = result else { return None };
            (!page.jobs.is_empty()).then_some(page)
        };
        let mut begun_ms = None;
        let mut last = Vec::new();
        while !keys.is_empty() {
            self.ctx.renew_time();
            let some = keys.iter().take(FETCH_MAX).cloned().collect();
            let page =
                query(self.ctx, Query::Fetch { queue: self.queue.clone(), keys: some }, read)
                    .await?
                    .found;
            let elapsed_ms = page.now_ms.saturating_sub(*begun_ms.get_or_insert(page.now_ms));
            for job in page.jobs {
                if let Some(job) =
                    job.filter(|job| with_dead || job.details.view.state != State::Dead)
                {
                    let next =
                        self.fetch_next_job_with_same_id(&job.details, job.is_leaving()).await?;
                    if job.details.has_successor && next.is_none() {
                        // The successor has replaced the job in the meantime, so fetch this id
                        // again.
                        break;
                    }
                    if job.is_leaving() {
                        last.extend(next);
                    } else {
                        self.write(&job.into_item(elapsed_ms, is_limited))?;
                        next.map_or(Ok(()), |next| self.write(&next))?;
                    }
                }
                keys = keys.get(1..).unwrap_or_default();
            }
        }
        last.iter().try_for_each(|item| self.write(item))
    }

    /// Fetches the job that is queued to run after `job` under the same id, if any. `is_leaving`
    /// means that `job` itself is omitted from the export.
    async fn fetch_next_job_with_same_id(
        &self,
        job: &JobDetails,
        is_leaving: bool,
    ) -> Result<Option<NewJob>> {
        if !job.has_successor {
            return Ok(None);
        }
        self.ctx.renew_time();
        let read = |result| if let QueryResult::Successor(job) = result { Some(job) } else { None };
        let successor = Query::Successor { queue: self.queue.clone(), id: job.view.id.clone() };
        let Some(mut next) = query(self.ctx, successor, read).await?.found else { return Ok(None) };
        next.if_exists = if is_leaving { IfExists::Keep } else { IfExists::Again };
        Ok(Some(*next))
    }

    fn write(&mut self, job: &NewJob) -> Result<()> {
        self.copied.counts.jobs += 1;
        self.sink.write(self.ctx, &format::job_line(job))
    }

    async fn export_schedules(&mut self) -> Result<()> {
        self.ctx.renew_time();
        for schedule in cron::all(self.ctx, self.queue).await? {
            self.copied.counts.schedules += 1;
            self.sink
                .write(self.ctx, &Line::Schedule(ScheduleLine::from_view(&schedule)).json_line())?;
        }
        Ok(())
    }
}

/// Returns the counters that change when any job changes its state.
fn activity_counters(stats: &Stats) -> ([u64; 4], Totals) {
    let totals = Totals { duplicates: 0, refused: 0, ..stats.totals };
    ([stats.ready, stats.delayed, stats.leased, stats.dead], totals)
}
