//! Keeps scripts that exceed their limits from using up the leader's time.
//!
//! Two rules apply. A script that keeps running out of time is refused for a growing pause. And
//! because a program may send a new source each time, all stopped scripts draw on one budget, which
//! limits the time of later scripts while it is low. Scripts whose last run finished are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time for the scripts of a transaction.
const TIME_MAX: Duration = Duration::from_secs(1);
/// The time that they get even if the budget is used up. Ordinary scripts need a hundredth of it.
const TIME_MIN: Duration = Duration::from_millis(20);
const BUDGET: Duration = Duration::from_secs(3);
/// The budget recovers by one second in this many.
const RECOVERY_DIVISOR: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(32);
/// How long a script is remembered after its last overrun.
const REMEMBERED: Duration = Duration::from_secs(64);
const SCRIPTS_MAX: usize = 1_024;

/// The scripts that were stopped recently. All times are readings of one monotonic clock.
#[derive(Debug, Default)]
pub struct Overruns {
    /// The time of each script's last overrun, and the pause that follows it.
    scripts: BTreeMap<u64, (Duration, Duration)>,
    /// The scripts that have finished, and have not run out of time since.
    finished: BTreeSet<u64>,
    /// The time at which the budget is complete again.
    recovered_at: Duration,
}

impl Overruns {
    /// Returns the time limit for a script, or else the rest of its pause.
    pub(in crate::cache) fn allowance(
        &self,
        script: u64,
        now: Duration,
    ) -> Result<Duration, Duration> {
        let end = self.scripts.get(&script).map_or(now, |(at, pause)| *at + *pause);
        if end > now {
            return Err(end.saturating_sub(now));
        }
        if self.finished.contains(&script) {
            return Ok(TIME_MAX);
        }
        let used = self.recovered_at.saturating_sub(now) / RECOVERY_DIVISOR;
        Ok(BUDGET.saturating_sub(used).clamp(TIME_MIN, TIME_MAX))
    }

    /// Records that a script has finished, so that other scripts' overruns do not limit it.
    pub(in crate::cache) fn record_finished(&mut self, script: u64) {
        if self.finished.insert(script) && self.finished.len() > SCRIPTS_MAX {
            // The ids are hashes, so this drops an arbitrary script.
            let next = self.finished.range(script..).nth(1).or(self.finished.first()).copied();
            if let Some(next) = next {
                self.finished.remove(&next);
            }
        }
    }

    /// Takes the time of a stopped transaction from the budget.
    pub(in crate::cache) fn charge(&mut self, wasted: Duration, now: Duration) {
        let recovered_at = self.recovered_at.max(now) + wasted * RECOVERY_DIVISOR;
        self.recovered_at = recovered_at.min(now + BUDGET * RECOVERY_DIVISOR);
    }

    /// Records that a script ran out of time, after its transaction had taken this long.
    pub(in crate::cache) fn record(&mut self, script: u64, wasted: Duration, now: Duration) {
        self.charge(wasted, now);
        self.finished.remove(&script);
        self.scripts.retain(|_, (at, _)| now.saturating_sub(*at) < REMEMBERED);
        // A single overrun causes no pause, because the node itself may have stalled.
        let grown = |(_, pause): (_, Duration)| (pause * 2).clamp(FIRST_PAUSE, PAUSE_MAX);
        let pause = self.scripts.remove(&script).map_or(Duration::ZERO, grown);
        if self.scripts.len() < SCRIPTS_MAX {
            self.scripts.insert(script, (now, pause));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time that a client's endless scripts take within ten minutes.
    fn wasted_by(mut next_script: impl FnMut() -> u64) -> Duration {
        let (mut overruns, mut now, mut wasted) =
            (Overruns::default(), Duration::ZERO, Duration::ZERO);
        while now < Duration::from_secs(600) {
            let script = next_script();
            if let Ok(limit) = overruns.allowance(script, now) {
                (now, wasted) = (now + limit, wasted + limit);
                overruns.record(script, limit, now);
            }
            now += Duration::from_millis(5);
        }
        wasted
    }

    #[test]
    fn a_repeated_script_is_paused_for_most_of_the_time() {
        assert!(wasted_by(|| 1) < Duration::from_secs(30));
    }

    #[test]
    fn changing_scripts_get_little_time_until_the_budget_recovers() {
        let mut overruns = Overruns::default();
        for script in 0..3 {
            assert_eq!(overruns.allowance(script, Duration::ZERO), Ok(TIME_MAX));
            overruns.record(script, TIME_MAX, Duration::ZERO);
        }
        assert_eq!(overruns.allowance(3, Duration::ZERO), Ok(TIME_MIN));
        assert_eq!(overruns.allowance(3, Duration::from_secs(5)), Ok(TIME_MAX));
    }

    #[test]
    fn a_script_that_has_finished_keeps_its_time_until_it_overruns() {
        let (mut overruns, now) = (Overruns::default(), Duration::ZERO);
        overruns.record_finished(1);
        overruns.record(2, BUDGET, now);
        assert_eq!(overruns.allowance(1, now), Ok(TIME_MAX));
        overruns.record(1, TIME_MAX, now);
        assert_eq!(overruns.allowance(1, now), Ok(TIME_MIN));
    }

    #[test]
    fn only_a_second_overrun_causes_a_pause() {
        let (mut overruns, now) = (Overruns::default(), Duration::from_secs(9));
        overruns.record(1, TIME_MIN, now);
        assert_eq!(overruns.allowance(1, now), Ok(TIME_MAX));
        overruns.record(1, TIME_MIN, now);
        assert_eq!(overruns.allowance(1, now), Err(FIRST_PAUSE));
        assert_eq!(overruns.allowance(2, now), Ok(TIME_MAX));
        overruns.record(1, TIME_MIN, now + REMEMBERED);
        assert_eq!(overruns.allowance(1, now + REMEMBERED), Ok(TIME_MAX));
    }
}
