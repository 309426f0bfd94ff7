//! Detects crash loops, which are easy to miss because the node looks healthy whenever it is up.

use crate::problem::{CheckId, Explanation, Problem};
use crate::text::duration;

/// The number of consecutive restarts that counts as a crash loop. A run longer than `RUN_MAX_MS`
/// resets the count.
const RESTARTS_MIN: usize = 3;
const RUN_MAX_MS: u64 = 3_600_000;
/// Minimum uptime before the crash loop warning clears.
const WARN_MIN_MS: u64 = 60_000;

/// A start of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Identifies the boot of the machine. Empty if the system has no such id.
    pub boot_id: String,
}

impl Start {
    /// Parses a line of the start history.
    pub fn parse(line: &str) -> Option<Self> {
        let (at_ms, boot_id) = line.split_once(' ')?;
        Some(Self { at_ms: at_ms.parse().ok()?, boot_id: boot_id.to_owned() })
    }

    /// Formats a line of the start history.
    pub fn to_line(&self) -> String {
        format!("{} {}\n", self.at_ms, self.boot_id)
    }
}

/// Returns a warning if the node or its machine is in a crash loop.
///
/// `starts` holds the node's starts since its last clean shutdown, including this run.
pub fn detect_crash_loop(starts: &[Start], uptime_ms: u64) -> Option<Problem> {
    // A crash of the node and a reboot of its machine have different causes, so only the latest
    // restarts of one kind are counted.
    let restarts = starts.iter().zip(starts.iter().skip(1)).rev();
    let mut restarts =
        restarts.map(|(before, it)| (it.at_ms, it.boot_id != before.boot_id)).peekable();
    let is_reboot = restarts.peek()?.1;
    let times: Vec<u64> = restarts.take_while(|it| it.1 == is_reboot).map(|it| it.0).collect();
    let runs = times.iter().zip(times.iter().skip(1)).map(|(a, b)| a.abs_diff(*b));
    let runs: Vec<u64> = runs.take_while(|run| *run <= RUN_MAX_MS).collect();
    let longest = runs.get(..RESTARTS_MIN - 1)?.iter().max()?;
    let (what, fix) = if is_reboot {
        (
            "its machine has rebooted",
            "check the machine's power, its watchdog, and the end of the previous boot's log (journalctl -b -1)",
        )
    } else {
        (
            "it has restarted",
            "find the cause in its log (journalctl or docker logs), and look for OOM kills in dmesg",
        )
    };
    (uptime_ms < WARN_MIN_MS.max(2 * longest)).then(|| {
        let count = runs.len() + 1;
        let span = duration(runs.iter().sum());
        let text = format!("{what} {count} times within {span} without a clean shutdown");
        Problem::warning(CheckId::CrashLoop, Explanation::new(text)).fix(fix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(minute: u64, boot_id: &str) -> Start {
        let start = Start { at_ms: minute * 60_000, boot_id: boot_id.to_owned() };
        start.to_line().lines().find_map(Start::parse).unwrap()
    }

    #[test]
    fn reboots_and_crashes_are_counted_separately() {
        let warning = |boots: [&str; 4]| {
            let starts: Vec<_> = (0..).zip(boots).map(|(at, boot)| start(at, boot)).collect();
            detect_crash_loop(&starts, 0).map(|problem| problem.what.summary)
        };
        assert!(warning(["a", "b", "c", "d"]).unwrap().contains("machine has rebooted 3 times"));
        assert!(warning(["a", "a", "a", "a"]).unwrap().contains("it has restarted 3 times"));
        assert_eq!(warning(["a", "b", "c", "c"]), None);
        assert_eq!(warning(["a", "a", "a", "b"]), None);
    }

    #[test]
    fn three_close_restarts_warn_until_the_node_stays_up() {
        let warns = |minutes: &[u64], uptime: u64| {
            let starts: Vec<_> = minutes.iter().map(|at| start(*at, "")).collect();
            detect_crash_loop(&starts, uptime * 60_000).is_some()
        };
        assert!(warns(&[0, 900, 910, 920], 19));
        assert!(!warns(&[0, 900, 910, 920], 20));
        assert!(!warns(&[0, 1, 2], 0) && !warns(&[], 0));
        assert!(!warns(&[0, 1, 2, 3, 900], 0));
    }
}
