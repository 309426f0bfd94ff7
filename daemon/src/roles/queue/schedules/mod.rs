//! Runs schedules on any store: reads a record, lets the core decide, and compares and swaps the
//! record. Nodes can safely do this concurrently, because only one swap succeeds.

mod budget;
pub(super) mod calendar;
mod requests;
mod scheduler;

use dsync_core::Code;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, JobId, Outcome, Query, QueryResult, ScheduleFilter, ScheduleSwap, StoredSchedule,
};
use dsync_core::schedule::Record;
use dsync_core::work::{Finding, explain_schedule};
use tokio::time::Instant;

pub(super) use self::requests::handle_schedule_request;
pub(super) use self::scheduler::run;
use super::pops::Store;
use super::serve::QueueService;
use super::time_of_day::{OtherClocks, TimeOfDay};

/// The operations that schedules need from a store and its nodes.
pub(super) trait ScheduleHost: OtherClocks + Clone + Send + 'static {
    /// The store that executes queue commands.
    type Store: Store;

    fn service(&self) -> &QueueService<Self::Store>;

    fn time_of_day(&self) -> &TimeOfDay;

    /// Answers a query. The result reflects every command that was acknowledged before.
    fn query(
        &self,
        query: &Query,
        until: Instant,
    ) -> impl Future<Output = Result<QueryResult, CausedFault>> + Send;

    /// Checks that the store has room for more data, unless it refuses that by itself.
    fn check_capacity(&self, queue: &Name) -> Result<(), CausedFault>;

    /// Returns up to `max` queues whose schedules this node runs, with their due times, earliest
    /// first.
    fn alarms(&self, max: usize) -> Vec<(u64, Name)>;

    /// Refreshes a queue's alarm, which may have changed after this node processed its schedules.
    fn refresh_alarm(&self, queue: &Name);
}

/// Returns one page of schedule records, and whether more follow.
async fn read_records(
    host: &impl ScheduleHost,
    queue: &Name,
    filter: ScheduleFilter,
    until: Instant,
) -> Result<(Vec<(JobId, StoredSchedule)>, bool), CausedFault> {
    let query = Query::Schedules { queue: queue.clone(), filter };
    let QueryResult::Schedules { items, more } = host.query(&query, until).await? else {
        return Err(CausedFault::new(Code::Internal, "unexpected reply type for a queue query"));
    };
    Ok((items, more))
}

/// Returns findings that explain why schedules of `queue` are not pushing jobs.
pub(super) async fn diagnose_schedules(
    host: &impl ScheduleHost,
    queue: &Name,
    until: Instant,
) -> Result<Vec<Finding>, CausedFault> {
    /// Number of schedules checked between yields. A long cron expression takes up to a
    /// millisecond.
    const DIAGNOSED_PER_STEP: usize = 16;
    /// Time limit for diagnosing schedules. The remaining schedules are skipped, because the doctor
    /// waits only two seconds for all queues.
    const TIME_LIMIT: std::time::Duration = std::time::Duration::from_millis(500);
    let begun = Instant::now();
    let now_ms = host.time_of_day().now_ms(host).await?;
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let (mut page, more) =
            read_records(host, queue, ScheduleFilter::After(after), until).await?;
        for some in page.chunks(DIAGNOSED_PER_STEP) {
            let _turn = host.service().calendar_turn.lock().await;
            if begun.elapsed() > TIME_LIMIT {
                return Ok(found);
            }
            tokio::task::yield_now().await;
            found.extend(some.iter().filter_map(|(name, stored)| {
                let record = decode(name, stored).ok()?;
                let calendar = |ms| {
                    calendar::Times::from_timing(&record.schedule.timing).ok()?.next_time_after(ms)
                };
                explain_schedule(name, &record, now_ms, &calendar)
            }));
        }
        after = page.pop().filter(|_| more).map(|(name, _)| name);
        if after.is_none() {
            return Ok(found);
        }
    }
}

/// Compares and swaps a schedule record. Returns false if the stored record is not the expected
/// one.
async fn compare_and_swap_record(
    host: &impl ScheduleHost,
    queue: &Name,
    swap: ScheduleSwap,
    until: Instant,
) -> Result<bool, CausedFault> {
    let wait = std::time::Duration::ZERO;
    let command = Command::SwapSchedule(Box::new(swap));
    let outcome = host.service().execute_command(queue, &command, None, wait, until).await?;
    Ok(outcome == Outcome::Swapped(true))
}

/// Encodes a record for the store, with a new stamp and the record's next due time.
fn encode(record: &Record) -> Result<StoredSchedule, CausedFault> {
    let definition = record.encode().map_err(|error| {
        CausedFault::new(Code::Internal, format!("cannot encode a schedule: {error}"))
    })?;
    Ok(StoredSchedule { stamp: rand::random(), next_ms: record.next_ms, definition })
}

fn decode(name: &JobId, stored: &StoredSchedule) -> Result<Record, CausedFault> {
    Record::decode(&stored.definition).ok_or_else(|| {
        CausedFault::new(Code::Internal, format!("the record of schedule {name} cannot be read"))
            .hint("delete the schedule, and add it again")
    })
}
