//! Detects that a node stalls, lacks CPU time, or loses packets on the way to a peer.
//!
//! A node sets a timer every [`TICK_MS`], and records how late it fires. The kernel's counters then
//! tell what the thread was doing in the meantime.

use std::collections::VecDeque;

use super::{CheckId, Condition, Explanation, Problem};
use crate::text::duration;

/// The interval of the timer.
pub const TICK_MS: u64 = 250;
/// How long ticks are kept.
const KEPT_MS: u64 = 60_000;
/// A timer that is this late counts as a stall.
const STALL_MS: u64 = 300;
/// Fewer stalls or delayed messages than this are an incident, which needs no action.
const PATTERN_MIN: usize = 3;
/// A pattern has ended once nothing has been late for this long.
const QUIET_MS: u64 = 20_000;
/// The time over which the wait for a CPU is judged.
const CPU_WINDOW_MS: u64 = 10_000;
/// A thread is starved if it waits for a CPU for this share of the time, and for
/// [`STARVED_FACTOR`] times as long as it runs. A thread that is merely busy does neither.
const STARVED_PERCENT: u64 = 60;
const STARVED_FACTOR: u64 = 5;
/// The shortest time after which TCP retransmits a lone segment.
const RETRANSMISSION_MS: u64 = 200;
/// The number of round trips that are kept for each peer.
const ROUND_TRIPS_KEPT: usize = 30;

/// What happened since the previous tick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tick {
    /// How late the timer fired.
    pub late_ms: u64,
    /// How long the thread ran, or 0 if that is unknown.
    pub ran_ms: u64,
    /// How long the thread was ready to run but had no CPU, or 0 if that is unknown.
    pub waited_ms: u64,
    /// The TCP segments that the machine has sent.
    pub segments: u64,
    /// The TCP segments that the machine has retransmitted.
    pub retransmitted: u64,
}

/// The ticks of the last minute, oldest first.
#[derive(Debug, Default)]
pub struct PaceLog(VecDeque<(u64, Tick)>);

impl PaceLog {
    /// Records a tick.
    pub fn record(&mut self, now: u64, tick: Tick) {
        self.0.push_back((now, tick));
        while self.0.front().is_some_and(|(at, _)| at + KEPT_MS < now) {
            self.0.pop_front();
        }
    }

    /// Returns the sum of a field over the ticks since `from`.
    fn sum(&self, from: u64, field: fn(&Tick) -> u64) -> u64 {
        self.0.iter().filter(|(at, _)| *at >= from).map(|(_, tick)| field(tick)).sum()
    }

    /// Returns a warning if the thread keeps stalling, or lacks CPU time.
    pub fn problem(&self, now: u64) -> Option<Problem> {
        self.starvation(now).or_else(|| self.stalls(now))
    }

    fn starvation(&self, now: u64) -> Option<Problem> {
        let from = now.checked_sub(CPU_WINDOW_MS)?;
        let waited = self.sum(from, |tick| tick.waited_ms);
        let percent = (waited * 100 / CPU_WINDOW_MS).min(100);
        (percent >= STARVED_PERCENT && waited >= STARVED_FACTOR * self.sum(from, |it| it.ran_ms))
            .then(|| cpu_problem(&format!("It waited for a CPU for {percent} % of the last 10 s")))
    }

    fn stalls(&self, now: u64) -> Option<Problem> {
        let stalls: Vec<_> = self.0.iter().filter(|(_, tick)| tick.late_ms >= STALL_MS).collect();
        stalls.last().filter(|(at, _)| stalls.len() >= PATTERN_MIN && at + QUIET_MS > now)?;
        let sum = |field: fn(&Tick) -> u64| stalls.iter().map(|(_, it)| field(it)).sum::<u64>();
        let longest = duration(stalls.iter().map(|(_, tick)| tick.late_ms).max()?);
        let detail = format!(
            "It stood still {} times in the last minute, for up to {longest}",
            stalls.len()
        );
        let half = sum(|tick| tick.late_ms) / 2;
        if sum(|tick| tick.waited_ms) >= half {
            return Some(cpu_problem(&detail));
        }
        let (what, fix) = if sum(|tick| tick.ran_ms) >= half {
            (
                "it keeps stalling, because single requests keep it busy",
                "make the largest requests smaller; `dsctl cluster usage` lists the clients, large keys \
                 and slow scripts",
            )
        } else {
            (
                "it keeps stalling, because its process is paused",
                "check its machine for swapping and stolen CPU time (vmstat 1), and for a program that \
                 suspends the process, such as a backup tool or cpulimit",
            )
        };
        Some(Problem::warning(CheckId::Stalls, Explanation::new(what).detail(&detail)).fix(fix))
    }

    /// Returns a warning if packets to `peer` are lost.
    ///
    /// It takes both signs: a peer that stalls also answers late, and the retransmissions may be
    /// those of another program.
    pub fn packet_loss(&self, now: u64, peer: &str, trips: &RoundTrips) -> Option<Problem> {
        let retransmitted = self.sum(0, |tick| tick.retransmitted);
        let percent = (retransmitted * 100).checked_div(self.sum(0, |tick| tick.segments))?;
        let fastest = trips.0.iter().map(|(_, ms)| *ms).min()?;
        let late: Vec<_> =
            trips.0.iter().filter(|(_, ms)| *ms >= fastest + RETRANSMISSION_MS).collect();
        let is_ongoing = late.last().is_some_and(|(at, _)| at + QUIET_MS > now);
        (percent >= 1 && late.len() >= PATTERN_MIN && is_ongoing).then(|| {
            let what = Explanation::new(format!("packets to or from {peer} are lost"))
                .with_condition(Condition::LosesPackets { member: peer.to_owned() })
                .detail(&format!(
                    "{} of the last {} round trips were at least {RETRANSMISSION_MS} ms late, and \
                     this machine retransmits {percent} % of its TCP segments",
                    late.len(),
                    trips.0.len()
                ));
            Problem::warning(CheckId::PacketLoss, what)
        })
    }
}

fn cpu_problem(detail: &str) -> Problem {
    Problem::warning(CheckId::Cpu, Explanation::new("it lacks CPU time").detail(detail)).fix(
        "stop or move the programs that use the CPU of its machine (top), or raise the CPU limit of \
         its container or service",
    )
}

/// The end and the duration of the latest round trips to one peer, oldest first.
#[derive(Debug, Clone, Default)]
pub struct RoundTrips(VecDeque<(u64, u64)>);

impl RoundTrips {
    /// Records a round trip.
    pub fn record(&mut self, now: u64, took_ms: u64) {
        if self.0.len() == ROUND_TRIPS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((now, took_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the log of a minute, in which `tick` gives each tick by its number.
    fn minute(tick: impl Fn(u64) -> Tick) -> PaceLog {
        let mut log = PaceLog::default();
        (1..=240).for_each(|number| log.record(number * TICK_MS, tick(number)));
        log
    }

    fn summary(log: &PaceLog, now: u64) -> Option<String> {
        log.problem(now).map(|problem| problem.what.summary)
    }

    #[test]
    fn repeated_stalls_are_reported_with_their_cause_until_they_end() {
        let every = |period: u64, ran_ms, waited_ms| {
            let stall = Tick { late_ms: 700, ran_ms, waited_ms, ..Tick::default() };
            minute(move |number| if number % period == 0 { stall } else { Tick::default() })
        };
        assert!(summary(&every(80, 0, 0), 60_000).unwrap().ends_with("is paused"));
        assert!(summary(&every(80, 700, 0), 60_000).unwrap().ends_with("keep it busy"));
        assert_eq!(summary(&every(80, 0, 700), 60_000).unwrap(), "it lacks CPU time");
        assert_eq!(summary(&every(120, 0, 0), 60_000), None);
        assert_eq!(summary(&every(80, 0, 0), 80_000), None);
    }

    #[test]
    fn a_busy_thread_is_not_starved() {
        let steady = |ran_ms, waited_ms| minute(|_| Tick { ran_ms, waited_ms, ..Tick::default() });
        assert_eq!(summary(&steady(80, 170), 60_000), None);
        assert_eq!(summary(&steady(1, 50), 60_000), None);
        assert_eq!(summary(&steady(20, 200), 60_000).unwrap(), "it lacks CPU time");
    }

    #[test]
    fn packet_loss_needs_both_late_answers_and_retransmissions() {
        let is_reported = |retransmitted, usual_ms, late_ms| {
            let log = minute(|_| Tick { segments: 100, retransmitted, ..Tick::default() });
            let mut trips = RoundTrips::default();
            for number in 1..=30 {
                trips.record(number * 2_000, if number % 5 == 0 { late_ms } else { usual_ms });
            }
            log.packet_loss(60_000, "m2", &trips).is_some()
        };
        assert!(is_reported(5, 1, 210));
        assert!(!is_reported(0, 1, 210) && !is_reported(5, 1, 2) && !is_reported(5, 210, 220));
    }
}
