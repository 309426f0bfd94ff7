//! `dsctl queue stats`, which prints the job counts of one or all queues, once or repeatedly.

use std::collections::BTreeMap;

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{self as core, Totals};
use dsync_ops::queue::service::get;
use dsync_ops::queue::{List, QueueList, QueueStats, Rate, Rates};
use dsync_ops::{Answer as _, parse};
use tokio::time::Instant;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::View;
use crate::verbs::Execute;
use crate::watch::{WatchArgs, repeat};

/// Count the jobs of a queue, or of all
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue stats mails --watch")]
#[group(skip)]
pub(crate) struct Stats {
    /// Name of the queue [default: all queues]
    #[arg(value_parser = parse::name)]
    queue: Option<Name>,
    #[command(flatten)]
    watch: WatchArgs,
}

impl Execute for Stats {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if !self.watch.watch {
            ctx.out.show(&self.view(ctx, None).await?)?;
            return Ok(Exit::Done);
        }
        let mut previous = PreviousSample::default();
        repeat(ctx, self.watch.interval, async || self.view(ctx, Some(&mut previous)).await).await
    }
}

impl Stats {
    /// Fetches the job counts and builds the output. Includes rates if there is a previous sample.
    async fn view(&self, ctx: &Ctx, previous: Option<&mut PreviousSample>) -> Result<View> {
        let rates = |now: &[core::Stats]| {
            previous.map(|previous| previous.update_and_compute_rates(now, Instant::now()))
        };
        let Some(queue) = &self.queue else {
            let (all, more) = List::default().fetch(ctx).await?;
            return Ok(QueueList::from_stats(&all, more, rates(&all).as_ref())
                .with_memory_usage(ctx)
                .await?
                .view());
        };
        let one = get(ctx, queue).await?;
        Ok(QueueStats::from_reply(&one, rates(std::slice::from_ref(&one.found)).as_ref())
            .with_memory_usage(ctx)
            .await?
            .view())
    }
}

/// The totals from the previous refresh, from which rates are computed.
#[derive(Debug, Default)]
pub(crate) struct PreviousSample {
    at: Option<Instant>,
    totals: BTreeMap<Name, Totals>,
}

impl PreviousSample {
    /// Returns the rates per second since the previous sample, and stores `now` as the new sample.
    pub(crate) fn update_and_compute_rates(&mut self, now: &[core::Stats], at: Instant) -> Rates {
        let passed = self.at.map_or(0.0, |before| at.duration_since(before).as_secs_f64());
        let rates = now.iter().filter_map(|stats| {
            let before = self.totals.get(&stats.queue)?;
            let per_second = |now: u64, before: u64| {
                // Totals fall when a queue was deleted and created again.
                let done = u32::try_from(now.saturating_sub(before)).unwrap_or(u32::MAX);
                f64::from(done) / passed
            };
            let rate = Rate {
                pushed: per_second(stats.totals.pushed, before.pushed),
                acked: per_second(stats.totals.acked, before.acked),
            };
            (passed > 0.0).then(|| (stats.queue.clone(), rate))
        });
        let rates = rates.collect();
        self.totals = now.iter().map(|one| (one.queue.clone(), one.totals)).collect();
        self.at = Some(at);
        rates
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dsync_core::queue::Limits;

    use super::*;

    fn stats(queue: &str, pushed: u64, acked: u64) -> core::Stats {
        core::Stats {
            queue: Name::parse("queue", queue).unwrap(),
            ready: 0,
            delayed: 0,
            leased: 0,
            dead: 0,
            oldest_ms: None,
            bytes: 0,
            paused: None,
            limits: Limits::default(),
            totals: Totals { pushed, acked, ..Totals::default() },
        }
    }

    #[test]
    fn rates_are_computed_from_the_previous_sample() {
        let mut before = PreviousSample::default();
        let start = Instant::now();
        assert!(
            before.update_and_compute_rates(&[stats("a", 10, 5)], start).is_empty(),
            "nothing to compare with"
        );
        let later = start + Duration::from_secs(2);
        let rates =
            before.update_and_compute_rates(&[stats("a", 30, 6), stats("new", 9, 9)], later);
        let found: Vec<_> = rates.iter().map(|(name, rate)| (name.as_str(), *rate)).collect();
        assert_eq!(found, [("a", Rate { pushed: 10.0, acked: 0.5 })]);
        let rates =
            before.update_and_compute_rates(&[stats("a", 0, 0)], later + Duration::from_secs(1));
        let all: Vec<_> = rates.into_values().collect();
        assert_eq!(all, [Rate { pushed: 0.0, acked: 0.0 }], "never below 0");
    }
}
