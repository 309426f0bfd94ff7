//! Reads a queue page by page, and writes the lines of its export.

use std::collections::BTreeMap;

use dsync_core::protocol::name::Name;
use dsync_core::queue::export::{Census, Exported, FETCH_MAX, Order};
use dsync_core::queue::{
    IfExists, JobDetails, JobId, Limits, NewJob, Query, QueryResult, QueueDetails, Stats, Totals,
};
use dsync_core::schedule::ScheduleView;
use dsync_ops::queue::cron;
use dsync_ops::queue::service::{fetch_details, fetch_report, find, query};

use super::format::{self, End, FenceFields, Head, Line, ScheduleLine, VERSION};
use crate::ctx::Ctx;
use crate::error::Result;

/// A summary of what an export has written.
#[derive(Debug, Default)]
pub(crate) struct Copied {
    pub(crate) counts: End,
    pub(crate) has_changed: bool,
}

/// An export in progress.
pub(crate) struct Source<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    /// The statistics of the queue before the export.
    before: &'a Stats,
    write_line: &'a mut dyn FnMut(&str) -> Result<()>,
    copied: Copied,
    /// The id of the backup that this export is a part of.
    backup: Option<u64>,
    /// The schedules, if they were read before the export.
    schedules: Option<Vec<ScheduleView>>,
    /// Whether the queue has a group limit.
    is_limited: bool,
    /// The store's time when the first jobs were fetched.
    begun_ms: Option<u64>,
    /// The sequence numbers of the jobs that were fetched.
    numbers: Vec<u64>,
    /// The successors of omitted or expired jobs. They have no position yet, so they are written last.
    last: Vec<NewJob>,
}

impl<'a> Source<'a> {
    pub(crate) fn new(
        ctx: &'a Ctx,
        before: &'a Stats,
        write_line: &'a mut dyn FnMut(&str) -> Result<()>,
    ) -> Self {
        Self {
            ctx,
            queue: &before.queue,
            before,
            write_line,
            copied: Copied::default(),
            backup: None,
            schedules: None,
            is_limited: false,
            begun_ms: None,
            numbers: Vec::new(),
            last: Vec::new(),
        }
    }

    /// Exports the jobs that existed when `backup` began, the queue's fences, and these `schedules`.
    pub(crate) fn for_backup(self, backup: u64, schedules: Vec<ScheduleView>) -> Self {
        Self { backup: Some(backup), schedules: Some(schedules), ..self }
    }

    /// Writes the whole export: the header, the jobs, the schedules and the end line.
    pub(crate) async fn write_export(mut self, cluster: Option<String>) -> Result<Copied> {
        let Self { ctx, queue, before, .. } = self;
        ctx.renew_time();
        let QueueDetails { settings, fences, .. } =
            fetch_details(ctx, queue).await?.unwrap_or_default();
        let fences = if self.backup.is_some() { fences } else { Vec::new() };
        let fences = fences.into_iter().map(|it| FenceFields { name: it.name, token: it.token });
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
            fences: fences.collect(),
        };
        (self.write_line)(&Line::Export(head).json_line())?;
        self.is_limited = settings.unwrap_or_default().max_per_group > 0;
        let order = self.list_jobs(Census::new(queue.clone(), true)).await?;
        self.export_jobs(&order).await?;
        // A Redis that restarts or fails over invalidates its cursors, even in an idle queue.
        let total = before.ready + before.delayed + before.leased + before.dead;
        let is_short = u64::try_from(self.numbers.len()).is_ok_and(|fetched| fetched < total);
        self.copied.has_changed = self.has_changed().await?;
        if is_short || self.copied.has_changed {
            let numbers = std::mem::take(&mut self.numbers);
            let rest =
                self.list_jobs(Census::remainder(queue.clone(), order.keys, numbers)).await?;
            self.export_jobs(&rest).await?;
        }
        std::mem::take(&mut self.last).iter().try_for_each(|job| self.write(job))?;
        self.export_schedules().await?;
        (self.write_line)(&Line::End(self.copied.counts).json_line())?;
        Ok(self.copied)
    }

    async fn has_changed(&self) -> Result<bool> {
        self.ctx.renew_time();
        let now = find(self.ctx, self.queue).await?;
        Ok(now.is_none_or(|now| activity_counters(&now.found) != activity_counters(self.before)))
    }

    async fn list_jobs(&self, census: Census) -> Result<Order> {
        let mut census = census.for_backup(self.backup);
        let read = |result| if let QueryResult::Census(page) = result { Some(page) } else { None };
        while let Some(next) = census.query() {
            self.ctx.renew_time();
            census.add_page(query(self.ctx, next, read).await?.found);
        }
        Ok(census.into_order())
    }

    /// Fetches the current state of the jobs in `order` and writes it to the export. Skips jobs that
    /// no longer exist.
    async fn export_jobs(&mut self, order: &Order) -> Result<()> {
        let read = |result| {
            let QueryResult::Fetched(page) = result else { return None };
            (!page.jobs.is_empty()).then_some(page)
        };
        let mut moves = order.moves.iter().peekable();
        let mut moving: BTreeMap<_, _> = order.moves.iter().map(|it| (it.job, None)).collect();
        let mut done = 0;
        while done < order.keys.len() {
            self.ctx.renew_time();
            let keys = order.keys.iter().skip(done).take(FETCH_MAX).cloned().collect();
            let fetch = Query::Fetch { queue: self.queue.clone(), keys, backup: self.backup };
            let page = query(self.ctx, fetch, read).await?.found;
            for job in page.jobs {
                if let Some(job) = job {
                    let next =
                        self.fetch_next_job_with_same_id(&job.details, job.is_leaving()).await?;
                    if job.details.has_successor && next.is_none() {
                        // The successor has replaced the job in the meantime, so fetch this id
                        // again.
                        break;
                    }
                    let ready = self.export_job(job, next, page.now_ms)?;
                    moving.entry(done).and_modify(|id| *id = ready);
                }
                done += 1;
                while let Some(due) = moves.next_if(|it| it.after == done) {
                    if let Some(id) = moving.remove(&due.job).flatten() {
                        (self.write_line)(&Line::Move { id: id.to_string() }.json_line())?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Writes a job and its successor. Returns the job's id if an import makes it ready.
    fn export_job(
        &mut self,
        job: Exported,
        next: Option<NewJob>,
        now_ms: u64,
    ) -> Result<Option<JobId>> {
        self.numbers.push(job.number);
        let elapsed_ms = now_ms.saturating_sub(*self.begun_ms.get_or_insert(now_ms));
        let (next, last) = if job.yields_to_successor() { (None, next) } else { (next, None) };
        self.last.extend(last);
        if job.is_leaving() {
            return Ok(None);
        }
        let job = job.into_item(elapsed_ms, self.is_limited);
        self.write(&job)?;
        next.map_or(Ok(()), |next| self.write(&next))?;
        let is_dead = job.history.is_some_and(|past| past.cause.is_some());
        Ok((job.delay_ms == 0 && job.at_ms.is_none() && !is_dead).then_some(job.id))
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
        let successor = Query::Successor {
            queue: self.queue.clone(),
            id: job.view.id.clone(),
            backup: self.backup,
        };
        let Some(mut next) = query(self.ctx, successor, read).await?.found else { return Ok(None) };
        next.if_exists = if is_leaving { IfExists::Keep } else { IfExists::Again };
        Ok(Some(*next))
    }

    fn write(&mut self, job: &NewJob) -> Result<()> {
        self.copied.counts.jobs += 1;
        (self.write_line)(&format::job_line(job))
    }

    async fn export_schedules(&mut self) -> Result<()> {
        self.ctx.renew_time();
        let schedules = match self.schedules.take() {
            Some(schedules) => schedules,
            None => cron::all(self.ctx, self.queue).await?,
        };
        for schedule in schedules {
            self.copied.counts.schedules += 1;
            (self.write_line)(&Line::Schedule(ScheduleLine::from_view(&schedule)).json_line())?;
        }
        Ok(())
    }
}

/// Returns the counters that change when any job changes its state.
fn activity_counters(stats: &Stats) -> ([u64; 4], Totals) {
    let totals = Totals { duplicates: 0, refused: 0, ..stats.totals };
    ([stats.ready, stats.delayed, stats.leased, stats.dead], totals)
}
