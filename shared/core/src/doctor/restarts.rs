//! Detects crash loops, which are easy to miss because the node looks healthy whenever it is up.

use super::{Explanation, Problem};
use crate::text::duration;

/// The number of consecutive restarts that counts as a crash loop. A run longer than `RUN_MAX_MS`
/// resets the count.
const RESTARTS_MIN: usize = 3;
const RUN_MAX_MS: u64 = 3_600_000;
/// Minimum uptime before the crash loop warning clears.
const WARN_MIN_MS: u64 = 60_000;

/// Parses a start history: the id of the machine's boot, and then one start time on each line.
///
/// Starts from an earlier boot are dropped. The node did not crash when its machine lost power, and
/// its log would show no cause.
pub fn starts_since_boot(history: &str, boot_id: &str) -> Vec<u64> {
    let mut lines = history.lines();
    if lines.next() == Some(boot_id) { lines.flat_map(str::parse).collect() } else { Vec::new() }
}

/// Returns a warning if the node is in a crash loop.
///
/// `starts` holds the node's start times since its last clean shutdown, including this run.
pub fn detect_crash_loop(starts: &[u64], uptime_ms: u64) -> Option<Problem> {
    // Skip the first start: it did not follow a crash, and that run may have been long.
    let restarts = starts.get(1..)?;
    let runs = restarts.iter().zip(restarts.iter().skip(1)).map(|(a, b)| b.abs_diff(*a));
    let runs: Vec<u64> = runs.rev().take_while(|run| *run <= RUN_MAX_MS).collect();
    let longest = runs.get(..RESTARTS_MIN - 1)?.iter().max()?;
    (uptime_ms < WARN_MIN_MS.max(2 * longest)).then(|| {
        let (count, span) = (runs.len() + 1, duration(runs.iter().sum()));
        let what = Explanation::new(format!("it has restarted {count} times within {span} without a clean shutdown"));
        let fix = "find the cause in its log (journalctl or docker logs), and look for OOM kills in dmesg";
        Problem::warning("DS-HOST-007", what).fix(fix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reboot_of_the_machine_resets_the_history() {
        assert_eq!(starts_since_boot("first\n1\n2", "first"), [1, 2]);
        assert!(starts_since_boot("first\n1\n2", "second").is_empty());
        assert_eq!(starts_since_boot("\n1\n2", ""), [1, 2], "the system has no boot id");
    }

    #[test]
    fn three_close_restarts_warn_until_the_node_stays_up() {
        let warns = |minutes: &[u64], uptime: u64| {
            let starts: Vec<_> = minutes.iter().map(|at| at * 60_000).collect();
            detect_crash_loop(&starts, uptime * 60_000).is_some()
        };
        assert!(warns(&[0, 900, 910, 920], 19));
        assert!(!warns(&[0, 900, 910, 920], 20));
        assert!(!warns(&[0, 1, 2], 0) && !warns(&[], 0));
        assert!(!warns(&[0, 1, 2, 3, 900], 0));
    }
}
