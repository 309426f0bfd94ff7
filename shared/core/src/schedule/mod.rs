//! Schedules, which push a job at each scheduled time. This module does no I/O: the current time
//! and the calendar are inputs.
//!
//! A store keeps one [`Record`] for each schedule, but does not interpret it. It atomically
//! replaces the record and pushes a job, provided that the record has not changed since the node
//! read it.
//!
//! # Invariants
//! - **S1** No scheduled time gets two jobs, because the step that pushes a job also advances the
//!   record past that time.
//! - **S2** Every scheduled time gets its job if a node processes it within [`GRACE_MS`]. After
//!   that, [`Missed`] decides. A schedule that forbids overlap also skips times: see
//!   [`Record::skip_if_unfinished`].
//! - **S3** One wrong clock among three or more changes nothing: see [`median_wall_clock_ms`].

mod change;
mod clock;
mod definition;
mod message;
mod record;
#[cfg(test)]
mod tests;

pub use change::{Changed, apply_schedule_change};
pub use clock::{has_majority_agreement, median_wall_clock_ms};
pub use definition::{Missed, Schedule, Timing, check_name, deduct_lateness_from_ttl};
pub use message::{
    NewSchedule, ScheduleChange, ScheduleReply, ScheduleRequest, ScheduleStatus, ScheduleView,
};
pub use record::{Calendar, Firing, Record, retry_ms};

/// The header that tells a consumer the name of the schedule.
pub const SCHEDULE_HEADER: &str = "dsync-schedule";
/// The header that tells a consumer the scheduled time of a job.
pub const SCHEDULED_AT_HEADER: &str = "dsync-scheduled-at";
/// Marks the job template of a schedule that forbids overlap. Stored schedules and exports
/// contain it, but the pushed jobs do not.
pub const NO_OVERLAP_HEADER: &str = "dsync-no-overlap";
/// Maximum length of the name of a schedule in bytes. It is a part of the ids of its jobs.
pub const NAME_MAX: usize = 64;
/// Maximum size of the payload of a schedule.
pub const PAYLOAD_MAX: usize = 64 * 1024;
/// A run counts as missed if it has not pushed a job this long after its scheduled time.
pub const GRACE_MS: u64 = 60_000;
/// Maximum number of missed runs that [`Missed::All`] makes up for. The latest ones are chosen.
pub const CATCH_UP_MAX: usize = 1_000;
