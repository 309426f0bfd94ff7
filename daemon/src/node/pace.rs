//! Measures whether this node's thread runs when it is due, for [`dsync_core::problem::pace`].

use std::thread::ThreadId;
use std::time::Duration;

use dsync_core::problem::Problem;
use dsync_core::problem::pace::{PaceLog, TICK_MS, Tick};
use dsync_core::work::usage::SLOT_MS;
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::RoleService;

/// The TCP counters are read at every this many ticks, because the kernel sums them over all CPUs.
const TCP_EVERY: u64 = 8;

/// The recent ticks of a node.
#[derive(Debug, Default)]
pub struct Pace(Mutex<PaceLog>);

/// Reads how long the calling thread has run and waited for a CPU, in nanoseconds. Only Linux has
/// these counters.
fn read_thread_times() -> Option<(ThreadId, [u64; 2])> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let mut numbers = text.split_whitespace().map(|number| number.parse().ok());
    Some((std::thread::current().id(), [numbers.next()??, numbers.next()??]))
}

/// Reads how many TCP segments this network namespace has sent and retransmitted.
fn read_tcp_counts() -> Option<[u64; 2]> {
    let text = std::fs::read_to_string("/proc/net/snmp").ok()?;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
    let fields = lines.next()?.split(' ').zip(lines.next()?.split(' '));
    let get = |name| fields.clone().find(|(it, _)| *it == name)?.1.parse().ok();
    Some([get("OutSegs")?, get("RetransSegs")?])
}

fn growth(before: [u64; 2], after: [u64; 2]) -> [u64; 2] {
    [after[0].saturating_sub(before[0]), after[1].saturating_sub(before[1])]
}

impl RoleService {
    /// Records a tick every [`TICK_MS`], and collects the counts of the clients. Never returns.
    pub async fn measure_pace(self) {
        let parts = self.parts();
        let (mut times, mut tcp) = (read_thread_times(), read_tcp_counts());
        for number in 1..=u64::MAX {
            let due = Instant::now() + Duration::from_millis(TICK_MS);
            tokio::time::sleep_until(due).await;
            let mut tick = Tick { late_ms: millis(due.elapsed()), ..Tick::default() };
            let before = std::mem::replace(&mut times, read_thread_times());
            // A task may move to another thread, whose counters cannot be compared.
            if let Some(((was, before), (is, after))) = before.zip(times)
                && was == is
            {
                [tick.ran_ms, tick.waited_ms] = growth(before, after).map(|ns| ns / 1_000_000);
            }
            if number.is_multiple_of(TCP_EVERY) {
                let before = std::mem::replace(&mut tcp, read_tcp_counts());
                [tick.segments, tick.retransmitted] =
                    before.zip(tcp).map_or([0; 2], |(before, after)| growth(before, after));
            }
            if number.is_multiple_of(SLOT_MS / TICK_MS) && parts.me.config.runs_process_wide_tasks()
            {
                parts.counters.users.collect();
            }
            parts.pace.0.lock().record(parts.discovery.now_ms(), tick);
        }
    }

    /// Returns the warnings about stalls, CPU time and lost packets.
    pub(super) fn pace_problems(&self) -> Vec<Problem> {
        let parts = self.parts();
        let (now, trips) = (parts.discovery.now_ms(), parts.discovery.round_trips());
        let log = parts.pace.0.lock();
        let losses = trips.iter().filter_map(|(peer, trips)| log.packet_loss(now, peer, trips));
        log.problem(now).into_iter().chain(losses).collect()
    }
}
