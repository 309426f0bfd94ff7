//! Collects the operation counts, latencies and errors of a benchmark.

use std::time::Duration;

use dsync_core::Fault;
use hdrhistogram::Histogram;
use rustix::process::Signal;

use crate::output::human;

/// The upper bound of the latency histogram: ten minutes.
const LONGEST_US: u64 = 600_000_000;

/// The result of a measurement.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Report {
    /// `lock`, `lock-contended`, `sessions`, `queue` or `cache`.
    pub(crate) what: &'static str,
    pub(crate) clients: u32,
    pub(crate) connections: u32,
    /// Operations per second.
    pub(crate) rate: f64,
    pub(crate) operations: u64,
    pub(crate) elapsed_ms: u64,
    pub(crate) p50_ms: f64,
    pub(crate) p90_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) errors: u64,
    /// The message of the first error.
    pub(crate) error: Option<String>,
    /// The signal that ended the measurement early.
    pub(crate) interrupted: Option<Signal>,
}

/// Latencies and errors of one measurement.
#[derive(Debug)]
pub(super) struct Counters {
    /// Always `Some`, because the bounds are valid.
    latencies: Option<Histogram<u64>>,
    errors: u64,
    error: Option<String>,
}

impl Counters {
    /// Creates empty counters.
    pub(super) fn new() -> Self {
        Self {
            latencies: Histogram::new_with_bounds(1, LONGEST_US, 3).ok(),
            errors: 0,
            error: None,
        }
    }

    /// Records a successful operation and its latency.
    pub(super) fn operation(&mut self, took: Duration) {
        if let Some(latencies) = &mut self.latencies {
            latencies.saturating_record(human::micros(took).max(1));
        }
    }

    /// Records a failed operation. Only the first error message is kept.
    pub(super) fn record_error(&mut self, fault: &Fault) {
        self.errors += 1;
        self.error.get_or_insert_with(|| fault.message.clone());
    }

    /// Returns the number of successful operations so far.
    pub(super) fn operation_count(&self) -> u64 {
        self.latencies.as_ref().map_or(0, Histogram::len)
    }

    /// Returns the number of failed operations so far.
    pub(super) fn error_count(&self) -> u64 {
        self.errors
    }

    /// Computes the throughput and the latency percentiles.
    pub(super) fn build_report(
        &self,
        what: &'static str,
        clients: u32,
        connections: u32,
        elapsed: Duration,
    ) -> Report {
        let operations = self.operation_count();
        let counted: f64 = f64::from(u32::try_from(operations).unwrap_or(u32::MAX));
        let ms = |quantile: f64| {
            let us = self.latencies.as_ref().map_or(0, |l| l.value_at_quantile(quantile));
            Duration::from_micros(us).as_secs_f64() * 1e3
        };
        Report {
            what,
            clients,
            connections,
            rate: counted / elapsed.as_secs_f64().max(1e-9),
            operations,
            elapsed_ms: human::millis(elapsed),
            p50_ms: ms(0.5),
            p90_ms: ms(0.9),
            p99_ms: ms(0.99),
            p999_ms: ms(0.999),
            max_ms: ms(1.0),
            errors: self.errors,
            error: self.error.clone(),
            interrupted: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_computes_percentiles_and_rate_from_recorded_operations() {
        let mut counters = Counters::new();
        for ms in 1..=100 {
            counters.operation(Duration::from_millis(ms));
        }
        counters.record_error(&Fault::unavailable("first"));
        counters.record_error(&Fault::unavailable("second"));
        let report = counters.build_report("lock", 4, 2, Duration::from_secs(2));
        assert!((report.rate - 50.0).abs() < 1e-9);
        assert!((report.p50_ms - 50.0).abs() < 0.1, "{}", report.p50_ms);
        assert!((report.p99_ms - 99.0).abs() < 0.1, "{}", report.p99_ms);
        assert_eq!((report.errors, report.error.as_deref()), (2, Some("first")));
    }
}
