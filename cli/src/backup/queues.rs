//! Backs up and restores queues that are stored in Redis.
//!
//! This part of a backup starts with a line that names the store. The export of each queue follows.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Take};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use dsync::api::AdminRequest;
use dsync_core::node::ClusterId;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{BACKUP_LIFE_MS, BackupStep};
use dsync_core::queue::{Command, JobId, Query, QueryResult, Stats};
use dsync_core::schedule::NewSchedule;
use dsync_core::{Code, Effect};
use dsync_ops::Backend as _;
use dsync_ops::queue::service::query;
use dsync_ops::queue::{blank_job, cron, read_job};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::sleep;

use super::data_loss::route_to_queue_node;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::input::bad_data_error;
use crate::queue::export::format::{Head, Line};
use crate::queue::export::source::Source;
use crate::queue::import;
use crate::raft::snapshot::file_error;

/// More than the length of the first line.
const FIRST_LINE_MAX: u64 = 1_024;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(BACKUP_LIFE_MS / 6);

#[derive(Debug, Serialize, Deserialize)]
struct FirstLine {
    /// The id of the Redis store.
    store: Option<u64>,
}

/// The export of one queue within a backup.
#[derive(Debug)]
struct SavedQueue {
    name: Name,
    head: Head,
    schedules: Vec<(JobId, NewSchedule)>,
    /// The position of the export in the backup.
    range: Range<u64>,
}

/// The verified queues of a backup.
#[derive(Debug, Default)]
pub(super) struct SavedQueues {
    queues: Vec<SavedQueue>,
    jobs: u64,
    /// The bytes that the jobs count against the memory limit of nodes on Raft.
    memory: u64,
}

async fn list_queues(ctx: &Ctx) -> Result<Vec<Stats>> {
    let read = |result| {
        let QueryResult::Queues { items, more } = result else { return None };
        Some((items, more))
    };
    let mut all: Vec<Stats> = Vec::new();
    loop {
        ctx.renew_time();
        let after = all.last().map(|stats| stats.queue.clone());
        let page = Query::Queues { prefix: String::new(), after, limit: u32::MAX };
        let (items, more) = query(ctx, page, read).await?.found;
        all.extend(items);
        if !more {
            return Ok(all);
        }
    }
}

/// Exports all queues with the jobs that exist now.
pub(super) async fn save(
    write_line: &mut dyn FnMut(&str) -> Result<()>,
    store: Option<ClusterId>,
    ctx: &Ctx,
) -> Result<()> {
    write_line(&format!("{}\n", json!(FirstLine { store: store.map(|id| id.0) })))?;
    // Read these first, so that a run whose job the backup leaves out is still due in it.
    let mut schedules = BTreeMap::new();
    for Stats { queue, .. } in list_queues(ctx).await? {
        ctx.renew_time();
        let all = cron::all(ctx, &queue).await?;
        schedules.insert(queue, all);
    }
    let backup = rand::random();
    let run_step = async |step| -> Result<()> {
        let route = route_to_queue_node(ctx).await?;
        ctx.admin_at(&route, AdminRequest::RedisBackup { backup, step }).await?;
        Ok(())
    };
    let export = async {
        for stats in list_queues(ctx).await? {
            let schedules = schedules.remove(&stats.queue).unwrap_or_default();
            let source = Source::new(ctx, &stats, write_line).for_backup(backup, schedules);
            source.write_export(None).await?;
        }
        // Fails if Redis has stopped keeping finished jobs in the meantime.
        run_step(BackupStep::Renew).await
    };
    let renew = async {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            run_step(BackupStep::Renew).await?;
        }
    };
    run_step(BackupStep::Begin).await?;
    tokio::select! {
        exported = export => exported,
        failed = renew => failed,
    }?;
    // The backup is complete even if this fails, and the copies expire by themselves.
    drop(run_step(BackupStep::End).await);
    Ok(())
}

/// Returns a reader of `range`. It shares its position with `from`.
fn open_range(from: &File, range: &Range<u64>) -> std::io::Result<Take<File>> {
    let mut from = from.try_clone()?;
    from.seek(SeekFrom::Start(range.start))?;
    Ok(from.take(range.end - range.start))
}

/// Returns the id of the store that the part in `range` was saved from.
pub(super) fn read_store_id(from: &File, range: &Range<u64>) -> Option<ClusterId> {
    let start = open_range(from, range).ok()?.take(FIRST_LINE_MAX);
    let line = BufReader::new(start).lines().next()?.ok()?;
    serde_json::from_str::<FirstLine>(&line).ok()?.store.map(ClusterId)
}

impl SavedQueues {
    /// Parses every line of the part in `range`, so that a restore finds no invalid one after it has
    /// deleted the current jobs.
    pub(super) fn read(from: &File, file: &Path, range: &Range<u64>) -> Result<Self> {
        let failed = |error| file_error("read", file, &error);
        let mut saved = Self::default();
        let mut offset = range.start;
        let lines = BufReader::new(open_range(from, range).map_err(failed)?).lines();
        for (number, line) in (1_u64..).zip(lines) {
            let line = line.map_err(failed)?;
            let start = offset;
            offset += u64::try_from(line.len()).unwrap_or(0) + 1;
            if number > 1 {
                saved.add_line(&line, start..offset).map_err(|why| {
                    let (file, why) = (file.display(), why.fault.message);
                    bad_data_error(format!(
                        "{file} cannot be restored: line {number} of its queues: {why}"
                    ))
                    .hint("nothing was changed; use the version of dsctl that wrote the backup")
                })?;
            }
        }
        Ok(saved)
    }

    fn add_line(&mut self, line: &str, range: Range<u64>) -> Result<()> {
        let metadata = Line::is_metadata_line(line).then(|| import::parse_export_line(line));
        let metadata = metadata.transpose()?;
        if let Some(Line::Export(head)) = metadata {
            import::check_version(&head)?;
            let name = Name::parse("queue", &head.queue)?;
            self.queues.push(SavedQueue { name, head, schedules: Vec::new(), range });
            return Ok(());
        }
        let Some(queue) = self.queues.last_mut() else {
            return Err(bad_data_error("it belongs to no queue".to_owned()));
        };
        queue.range.end = range.end;
        if let Some(Line::Schedule(schedule)) = metadata {
            queue.schedules.push(schedule.parse_schedule().map_err(bad_data_error)?);
        } else if metadata.is_none() {
            self.memory += read_job(line, &blank_job(), 0)?.into_memory_charge();
            self.jobs += 1;
        }
        Ok(())
    }

    pub(super) const fn memory_on_raft(&self) -> u64 {
        self.memory
    }

    /// Replaces all queues of the cluster, and returns the number of restored jobs.
    pub(super) async fn restore(&self, from: &File, file: &Path, ctx: &Ctx) -> Result<u64> {
        let current = list_queues(ctx).await?;
        self.replace(&current, from, file, ctx).await.map_err(|mut failure| {
            let fault = &mut failure.fault;
            fault.message = format!("{}; the queues are restored only in part", fault.message);
            fault.effect = Effect::Unknown;
            let hint = if fault.code == Code::LimitReached {
                "give the store more memory, and restore again"
            } else {
                "restore again"
            };
            failure.hint(hint)
        })?;
        Ok(self.jobs)
    }

    async fn replace(&self, current: &[Stats], from: &File, file: &Path, ctx: &Ctx) -> Result<()> {
        self.delete_and_prepare(current, ctx).await?;
        // A Redis that the jobs have filled refuses new schedules, but lets existing ones change.
        // They start paused, so that no run gets ahead of the jobs in the backup.
        for queue in &self.queues {
            for (name, schedule) in &queue.schedules {
                let paused = NewSchedule { is_paused: Some(true), ..schedule.clone() };
                import::put_schedule(ctx, &queue.name, name, paused).await?;
            }
        }
        for queue in &self.queues {
            let export =
                open_range(from, &queue.range).map_err(|error| file_error("read", file, &error))?;
            let is_paused = queue.head.paused.is_some();
            import::restore_queue(ctx, &queue.name, Box::new(export), is_paused).await?;
        }
        Ok(())
    }

    /// Deletes all current queues, because any of them may hold the memory that the backup needs.
    /// Each saved queue is recreated at once, or a push would create it without its pause and limits.
    async fn delete_and_prepare(&self, current: &[Stats], ctx: &Ctx) -> Result<()> {
        let mut unprepared: BTreeMap<&Name, &Head> =
            self.queues.iter().map(|queue| (&queue.name, &queue.head)).collect();
        for Stats { queue, .. } in current {
            import::send_command(ctx, queue, Command::Delete).await?;
            let Some(head) = unprepared.remove(queue) else { continue };
            match import::prepare_queue(ctx, queue, head).await {
                // A queue that is not deleted yet may fill the memory, so try again below.
                Err(failure) if failure.fault.code == Code::LimitReached => {
                    unprepared.insert(queue, head);
                }
                prepared => prepared?,
            }
        }
        for (queue, head) in unprepared {
            import::prepare_queue(ctx, queue, head).await?;
        }
        Ok(())
    }
}
