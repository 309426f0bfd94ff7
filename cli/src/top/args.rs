//! `dsctl top`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use dsync_ops::parse;

/// Minimum time between two refreshes, because each one asks every node.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Arguments of `top`.
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Print one sample and exit; needs no terminal, and works with every output format
    #[arg(long)]
    pub(crate) once: bool,
    /// The view to start with; with --once, the only one to print [default: cluster; with --once:
    /// all]
    #[arg(long, value_enum, value_name = "VIEW")]
    pub(crate) view: Option<Tab>,
    /// Time between refreshes, at least 100ms
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval, conflicts_with = "once", allow_hyphen_values = true)]
    pub(crate) interval: Duration,
}

/// The views.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, ValueEnum)]
pub(crate) enum Tab {
    /// Nodes and leaders
    #[default]
    Cluster,
    /// Locks, those with most waiters first
    Locks,
    /// Queues and their rates
    Queues,
    /// Statistics of the cache nodes
    Cache,
    /// The largest clients, producers and keys
    Usage,
}

impl Tab {
    /// All views, in the order of their keys.
    pub(crate) const ALL: [Self; 5] =
        [Self::Cluster, Self::Locks, Self::Queues, Self::Cache, Self::Usage];

    /// Returns the name of the view.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Locks => "locks",
            Self::Queues => "queues",
            Self::Cache => "cache",
            Self::Usage => "usage",
        }
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match parse::duration(text)? {
        short if short < INTERVAL_MIN => Err(format!(
            "{text:?} is less than 100ms: every refresh queries all nodes; use a longer interval, \
             such as 1s"
        )),
        some => Ok(some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_interval_below_100ms_is_rejected() {
        assert_eq!(parse_interval("100ms"), Ok(INTERVAL_MIN));
        assert!(parse_interval("99ms").unwrap_err().contains("such as 1s"));
        assert!(parse_interval("soon").is_err());
    }
}
