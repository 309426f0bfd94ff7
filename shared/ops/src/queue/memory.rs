//! The memory usage of queues, as shown in JSON answers and tables.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{self as core, Discarded, Footprint, Query, QueryResult};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::query;
use super::stats::Counts;
use crate::view::{Cell, Look, Section, Table};
use crate::{Backend, Result, human};

/// The memory usage of a queue, and how much data it has discarded to stay within its limits. With
/// Redis, sizes are estimates.
#[derive(Debug, Clone, Copy, Serialize, JsonSchema)]
pub(super) struct QueueMemory {
    total_bytes: u64,
    /// Bytes used by ready, delayed and leased jobs.
    job_bytes: u64,
    dead_letter_bytes: u64,
    /// Bytes that can be trimmed when memory is low: results, and part of the error messages.
    history_bytes: u64,
    /// Number of results that were deleted before their retention period ended.
    trimmed_results: u64,
    /// Number of times that a job's error list was shortened.
    trimmed_errors: u64,
    /// Number of dead letters that a version before 0.2.0 deleted because of their count or age.
    dropped_dead_letters: u64,
    /// Number of dead letters that were deleted to free memory.
    deleted_dead_letters: u64,
}

impl From<core::QueueMemory> for QueueMemory {
    fn from(memory: core::QueueMemory) -> Self {
        let core::QueueMemory { bytes, discarded, deleted_for_memory, .. } = memory;
        let Footprint { jobs, dead_letters, .. } = bytes;
        let Discarded { results, errors, dead_letters: dropped_dead_letters } = discarded;
        Self {
            total_bytes: bytes.total(),
            job_bytes: jobs,
            dead_letter_bytes: dead_letters,
            history_bytes: bytes.history(),
            trimmed_results: results,
            trimmed_errors: errors,
            dropped_dead_letters,
            deleted_dead_letters: deleted_for_memory,
        }
    }
}

impl QueueMemory {
    /// Returns a one-line summary of the memory usage for `queue show`.
    pub(super) fn summary(&self) -> String {
        let [total, jobs, dead, history] =
            [self.total_bytes, self.job_bytes, self.dead_letter_bytes, self.history_bytes]
                .map(human::bytes);
        let mut parts = vec![format!(
            "memory: {total} (jobs {jobs}, dead letters {dead}, results and errors {history})"
        )];
        for (count, what) in [
            (self.trimmed_results, "results trimmed"),
            (self.trimmed_errors, "error lists shortened"),
            (self.deleted_dead_letters, "dead letters deleted for lack of memory"),
        ] {
            parts.extend((count > 0).then(|| format!("{what}: {count}")));
        }
        parts.join("; ")
    }
}

/// Fetches and fills in the memory usage of `queues`.
pub async fn fill_in_memory_usage(
    backend: &dyn Backend,
    mut queues: Vec<&mut Counts>,
) -> Result<()> {
    for page in queues.chunks_mut(core::BATCH_MAX) {
        let names = page.iter().map(|counts| Name::parse("queue", &counts.queue));
        let names = names.collect::<std::result::Result<_, _>>()?;
        let read = |result| if let QueryResult::Memory(all) = result { Some(all) } else { None };
        backend.renew_time();
        let reply = query(backend, Query::Memory(names), read).await?;
        for (counts, memory) in page.iter_mut().zip(reply.found) {
            counts.memory = Some(memory.into());
        }
    }
    Ok(())
}

/// Appends the MEMORY and TRIMMED columns to `table`, and returns it as the only section.
pub(super) fn with_memory_columns<'a>(
    table: Table,
    queues: impl IntoIterator<Item = &'a Counts>,
) -> Vec<Section> {
    let mut columns = Table::new(&["MEMORY", "TRIMMED"]);
    for Counts { memory, .. } in queues {
        columns.push_row([
            Cell::from_option(*memory, |memory| Cell::text(human::bytes(memory.total_bytes))),
            Cell::from_option(*memory, |memory| {
                Cell::Number(
                    memory.trimmed_results + memory.trimmed_errors + memory.deleted_dead_letters,
                )
            }),
        ]);
    }
    vec![Section::Table(
        table.with_columns_from(columns).style_columns("MEMORY,TRIMMED", Look::IfAny),
    )]
}
