//! Reads a queue page by page, and passes on its lines.

use dsync_core::name::Name;
use dsync_core::queue::{
    IfExists, JobDetails, JobId, Limits, Query, QueryResult, State, Stats, Submission, Totals,
};
use dsync_ops::queue::service::{details, get, if_supported, query};
use dsync_ops::queue::{Peek, cron, is_truncated};

use super::Sink;
use super::format::{self, End, Head, Line, ScheduleLine, VERSION};
use super::pages::Pages;
use crate::ctx::Ctx;
use crate::error::Result;

/// Jobs of one page of a peek.
const PAGE: u32 = 100;

/// What an export has written.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub(super) counts: End,
    /// The nodes could only be peeked at.
    pub(super) is_partial: bool,
    /// The jobs that were left out, because a peek shows only the start of their payloads.
    pub(super) cut: Vec<JobId>,
    pub(super) has_changed: bool,
}

/// One export.
pub(super) struct Source<'a> {
    ctx: &'a Ctx,
    queue: &'a Name,
    sink: &'a mut Sink,
    copied: Copied,
    /// The delay of the last delayed job.
    delay_ms: u64,
}

impl<'a> Source<'a> {
    pub(super) fn new(ctx: &'a Ctx, queue: &'a Name, sink: &'a mut Sink) -> Self {
        Self { ctx, queue, sink, copied: Copied::default(), delay_ms: 0 }
    }

    /// Writes all lines.
    pub(super) async fn copy(mut self, with_dead: bool) -> Result<Copied> {
        let (ctx, queue) = (self.ctx, self.queue);
        ctx.renew_time();
        let before = get(ctx, queue).await?.found;
        let details = if_supported(details(ctx, queue).await)?;
        self.copied.is_partial = details.is_none();
        let head = Head {
            version: VERSION,
            queue: queue.to_string(),
            paused: before.paused.clone(),
            limits: (before.limits != Limits::default()).then(|| before.limits.clone().into()),
            settings: details.flatten().and_then(|details| details.settings).map(Into::into),
        };
        self.sink.write(ctx, &Line::Export(head).text())?;
        if self.copied.is_partial {
            self.peek_at_all(with_dead).await?;
        } else {
            // In this order, the jobs that have the places of their groups get them again.
            let states = [State::Leased, State::Ready, State::Delayed];
            for state in states.into_iter().chain(with_dead.then_some(State::Dead)) {
                self.scan(state).await?;
            }
            self.schedules().await?;
        }
        ctx.renew_time();
        self.copied.has_changed = changes(&get(ctx, queue).await?.found) != changes(&before);
        self.sink.write(ctx, &Line::End(self.copied.counts).text())?;
        Ok(self.copied)
    }

    async fn scan(&mut self, state: State) -> Result<()> {
        let read = |result| {
            if let QueryResult::Scan { items, next } = result { Some((items, next)) } else { None }
        };
        let mut next = Some(Vec::new());
        while let Some(cursor) = next {
            self.ctx.renew_time();
            let scan = Query::Scan { queue: self.queue.clone(), state, cursor, whole: true };
            let (items, after) = query(self.ctx, scan, read).await?.found;
            for job in items {
                self.job_and_successor(job).await?;
            }
            next = after;
        }
        Ok(())
    }

    async fn job_and_successor(&mut self, job: JobDetails) -> Result<()> {
        let (id, is_cancelled, has_successor) =
            (job.view.id.clone(), job.is_cancelled, job.has_successor);
        if !is_cancelled {
            self.job(format::of_details(job))?;
        }
        if !has_successor {
            return Ok(());
        }
        self.ctx.renew_time();
        let read = |result| if let QueryResult::Successor(job) = result { Some(job) } else { None };
        let successor = Query::Successor { queue: self.queue.clone(), id };
        let Some(mut next) = query(self.ctx, successor, read).await?.found else { return Ok(()) };
        next.options.if_exists = if is_cancelled { IfExists::Keep } else { IfExists::Again };
        self.write(&next)
    }

    fn job(&mut self, mut job: Submission) -> Result<()> {
        if job.job.delay_ms > 0 && job.options.at_ms.is_none() {
            // Later pages are read later. Their shorter delays must not put them first.
            self.delay_ms = self.delay_ms.max(job.job.delay_ms);
            job.job.delay_ms = self.delay_ms;
        }
        self.write(&job)
    }

    fn write(&mut self, job: &Submission) -> Result<()> {
        self.copied.counts.jobs += 1;
        self.sink.write(self.ctx, &format::job_line(job))
    }

    async fn schedules(&mut self) -> Result<()> {
        self.ctx.renew_time();
        for schedule in cron::all(self.ctx, self.queue).await? {
            self.copied.counts.schedules += 1;
            self.sink.write(self.ctx, &Line::Schedule(ScheduleLine::of(&schedule)).text())?;
        }
        Ok(())
    }

    /// For nodes before format 3.
    async fn peek_at_all(&mut self, with_dead: bool) -> Result<()> {
        // A job that becomes due meanwhile is then found among the ready ones.
        let states = [State::Leased, State::Delayed, State::Ready];
        let mut pages = Pages::default();
        for state in states.into_iter().chain(with_dead.then_some(State::Dead)) {
            pages.begin();
            while !pages.over {
                self.ctx.renew_time();
                let (items, more) =
                    Peek::page(self.ctx, self.queue, state, pages.skip, PAGE).await?;
                for job in pages.read(items, more).unwrap_or_default() {
                    if is_truncated(&job) {
                        self.copied.cut.push(job.id);
                    } else {
                        self.job(format::of_view(job))?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// The numbers that differ after jobs have changed their states.
fn changes(stats: &Stats) -> ([u64; 4], Totals) {
    let totals = Totals { duplicates: 0, refused: 0, ..stats.totals };
    ([stats.ready, stats.delayed, stats.leased, stats.dead], totals)
}
