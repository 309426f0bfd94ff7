//! Measures one poll of a future, excluding the time in which the kernel ran other threads.
//!
//! Reading a thread's CPU time is a system call. So it is sampled at intervals, and read again only after a long step.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// The interval between CPU time samples, which is also the maximum measurement error. Shorter
/// steps are measured with the wall clock.
const RESOLUTION: Duration = Duration::from_micros(500);

thread_local! {
    /// When this thread's CPU time was last read, and its value.
    static SAMPLE: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Runs `step`, and returns its result and the approximate CPU time that it used.
pub fn measure_cpu_time<T>(step: impl FnOnce() -> T) -> (T, Duration) {
    let begun = Instant::now();
    let recent = SAMPLE.get().filter(|(at, _)| begun.saturating_duration_since(*at) < RESOLUTION);
    let sample = recent.unwrap_or_else(|| (begun, cpu_time()));
    SAMPLE.set(Some(sample));
    let result = step();
    let mut elapsed = begun.elapsed();
    if elapsed > RESOLUTION {
        elapsed = elapsed.min(cpu_time().saturating_sub(sample.1));
    }
    (result, elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurement_counts_cpu_time_but_not_sleep() {
        let long = Duration::from_millis(100);
        assert!(measure_cpu_time(|| std::thread::park_timeout(long)).1 < long / 2);
        let end = cpu_time() + long;
        assert!(measure_cpu_time(|| while cpu_time() < end {}).1 > long / 2);
    }
}
