//! `dsctl cache stats`: once, or repeatedly with rates.

use std::collections::BTreeMap;

use clap::Args;
use dsync::cache::CacheStats;
use dsync_ops::Answer as _;
use dsync_ops::cache::{self, CacheStatsList, Rate, Rates};
use dsync_ops::node::NodeReply;
use tokio::time::Instant;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute;
use crate::watch::{WatchArgs, repeat};

/// Show the statistics of every cache node
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cache stats --watch")]
#[group(skip)]
pub(crate) struct Stats {
    #[command(flatten)]
    watch: WatchArgs,
}

impl Execute for Stats {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if !self.watch.watch {
            return cache::Stats.execute(ctx).await;
        }
        let mut previous = PreviousSample::default();
        repeat(ctx, self.watch.interval, async || {
            let replies = cache::Stats::fetch(ctx).await?;
            let rates = previous.update_and_compute_rates(&replies, Instant::now());
            Ok(CacheStatsList::from_replies(&replies, Some(&rates)).view())
        })
        .await
    }
}

/// The counters from the previous refresh, from which rates are computed.
#[derive(Debug, Default)]
pub(crate) struct PreviousSample {
    at: Option<Instant>,
    /// Total reads and changes of each node.
    totals: BTreeMap<String, (u64, u64)>,
}

impl PreviousSample {
    /// Returns the rates per second since the previous sample, and stores `now` as the new sample.
    pub(crate) fn update_and_compute_rates(
        &mut self,
        now: &[NodeReply<CacheStats>],
        at: Instant,
    ) -> Rates {
        let passed = self.at.map_or(0.0, |before| at.duration_since(before).as_secs_f64());
        let answers = || now.iter().filter_map(|one| one.answer.as_ref().ok());
        let totals =
            |stats: &CacheStats| (stats.local + stats.forwarded + stats.stale, stats.writes);
        let rates = answers().filter_map(|stats| {
            let (reads, writes) = totals(stats);
            let (reads_before, writes_before) = self.totals.get(&stats.node)?;
            let per_second = |now: u64, before: u64| {
                // Totals fall when a node was restarted.
                f64::from(u32::try_from(now.saturating_sub(before)).unwrap_or(u32::MAX)) / passed
            };
            let rate = Rate {
                reads: per_second(reads, *reads_before),
                writes: per_second(writes, *writes_before),
            };
            (passed > 0.0).then(|| (stats.node.clone(), rate))
        });
        let rates = rates.collect();
        self.totals = answers().map(|stats| (stats.node.clone(), totals(stats))).collect();
        self.at = Some(at);
        rates
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dsync_core::node::Role;

    use dsync_ops::node::NodeRef;

    use super::*;

    fn stats_reply(node: &str, local: u64, writes: u64) -> NodeReply<CacheStats> {
        let address = "127.0.0.1:7001".to_owned();
        let known = NodeRef { node: Some(node.to_owned()), role: Some(Role::Cache), address };
        let stats = CacheStats { node: node.to_owned(), local, writes, ..CacheStats::default() };
        NodeReply { known, answer: Ok(stats) }
    }

    #[test]
    fn rates_are_computed_from_the_previous_sample() {
        let mut before = PreviousSample::default();
        let start = Instant::now();
        assert!(
            before.update_and_compute_rates(&[stats_reply("a", 10, 5)], start).is_empty(),
            "nothing to compare with"
        );
        let later = start + Duration::from_secs(2);
        let rates = before
            .update_and_compute_rates(&[stats_reply("a", 30, 6), stats_reply("new", 9, 9)], later);
        let found: Vec<_> = rates.iter().map(|(name, rate)| (name.as_str(), *rate)).collect();
        assert_eq!(found, [("a", Rate { reads: 10.0, writes: 0.5 })]);
        let rates = before
            .update_and_compute_rates(&[stats_reply("a", 0, 0)], later + Duration::from_secs(1));
        let all: Vec<_> = rates.into_values().collect();
        assert_eq!(all, [Rate { reads: 0.0, writes: 0.0 }], "never below 0");
    }
}
