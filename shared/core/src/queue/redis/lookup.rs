//! Decodes the replies of `lua/lookup.lua`.

use super::decode::decode_state;
use super::options::{STANDINGS, decode_schedule, decode_settings, parse_optional_name};
use super::query::{decode_job_view, decode_stats};
use crate::protocol::name::Name;
use crate::queue::export::{CensusPage, Counted, Exported, Fetched, JobKey};
use crate::queue::retries::AttemptLimit;
use crate::queue::{
    Discarded, Fence, Footprint, JobDetails, JobEnd, JobId, JobLookup, JobResult, QueryResult,
    QueueDetails, QueueFacts, QueueMemory,
};
use crate::redis::bytes::Bytes;
use crate::redis::reply::{Read, Reply};

fn decode_token(reply: Reply) -> Read<u64> {
    Bytes(&reply.bytes()?).read_u64(8)
}

fn optional_text(reply: Reply) -> Read<Option<String>> {
    reply.non_nil().map(Reply::text).transpose()
}

fn decode_job_details(answer: Reply, now: u64) -> Read<JobDetails> {
    let [found, held, group, waits, timeout, retention, ttl, at, progress, cancelled, successor] =
        answer.array()?;
    let (view, backoff, life) = decode_job_view(found, now)?;
    let token = held.non_nil().map(decode_token).transpose()?;
    Ok(JobDetails {
        view,
        token,
        // A token is the time of its pop, in microseconds.
        leased_for_ms: token.map(|token| now.saturating_sub(token / 1_000)),
        backoff,
        ttl_ms: ttl.count_or_none()?.unwrap_or(life.ttl_ms),
        ttl_left_ms: (life.expires_ms > 0).then(|| life.expires_ms.saturating_sub(now)),
        at_ms: at.count_or_none()?,
        group: parse_optional_name(&optional_text(group)?.unwrap_or_default())?,
        waits_for_group: waits.count()? > 0,
        timeout_ms: timeout.count()?,
        retention_ms: retention.count_or_none()?,
        progress: optional_text(progress)?,
        is_cancelled: cancelled.count()? > 0,
        has_successor: successor.count()? > 0,
    })
}

pub(super) fn decode_lookup(answer: Reply, now: u64) -> Read<JobLookup> {
    let Some(answer) = answer.non_nil() else {
        return Ok(JobLookup::Unknown);
    };
    let Reply::Bytes(end) = answer else {
        return Ok(JobLookup::Present(Box::new(decode_job_details(answer, now)?)));
    };
    if end.is_empty() {
        return Ok(JobLookup::Ended(JobEnd::REMEMBERED));
    }
    let mut bytes = Bytes(&end);
    let at_ms = bytes.read_u64(6)?;
    let until_ms = bytes.read_u64(6)?;
    let how = bytes.take(1)?;
    // Skip the generation, which is present if the status letter `how` is uppercase.
    bytes.take(if how.iter().all(u8::is_ascii_uppercase) { 8 } else { 0 })?;
    Ok(JobLookup::Ended(JobEnd {
        is_cancelled: how.eq_ignore_ascii_case(b"c"),
        result: how.eq_ignore_ascii_case(b"r").then(|| JobResult(bytes.0.to_vec())),
        ago_ms: Some(now.saturating_sub(at_ms)),
        kept_ms: Some(until_ms.saturating_sub(now)),
    }))
}

pub(super) fn decode_scan(answer: Reply, now: u64) -> Read<QueryResult> {
    let [items, next] = answer.array()?;
    let items =
        items.list()?.into_iter().map(|one| decode_job_details(one, now)).collect::<Read<_>>()?;
    Ok(QueryResult::Scan { items, next: next.non_nil().map(Reply::bytes).transpose()? })
}

pub(super) fn decode_census(answer: Reply) -> Read<CensusPage> {
    let [jobs, priority, ready, next] = answer.array()?;
    let counted = |job: Reply| {
        let job = job.bytes()?;
        let mut bytes = Bytes(&job);
        Ok(Counted {
            number: bytes.read_u64(6)?,
            key: JobKey(bytes.take(16)?.to_vec()),
            priority: bytes.read_integer(1)?,
            state: decode_state(bytes.read_integer(1)?)?,
            time_ms: bytes.read_u64(8)?,
            group: parse_optional_name(&bytes.text(1)?)?,
        })
    };
    let priority = u8::try_from(priority.count()?).unwrap_or(0);
    Ok(CensusPage {
        jobs: jobs.list()?.into_iter().map(counted).collect::<Read<_>>()?,
        ready: ready.bytes()?.chunks(16).map(|id| (priority, JobKey(id.to_vec()))).collect(),
        next: next.non_nil().map(Reply::bytes).transpose()?,
    })
}

pub(super) fn decode_exported_jobs(answer: Reply, now_ms: u64) -> Read<Fetched> {
    let exported = |job: Reply| {
        let [found, standing, superseded, attempts, retry_for, number] = job.array()?;
        let standing = STANDINGS.get(usize::try_from(standing.count()?).unwrap_or(usize::MAX));
        let has_default_attempts = attempts.count()? == u64::from(AttemptLimit::DEFAULT.0);
        Ok(Exported {
            details: decode_job_details(found, now_ms)?,
            standing: *standing.ok_or("the script returned an unknown group status")?,
            is_superseded: superseded.count()? > 0,
            has_default_attempts,
            retry_for_ms: if has_default_attempts { retry_for.count()? } else { 0 },
            number: number.count()?,
        })
    };
    let jobs = answer.list()?.into_iter().map(|job| job.non_nil().map(exported).transpose());
    Ok(Fetched { now_ms, jobs: jobs.collect::<Read<_>>()? })
}

pub(super) fn decode_queue_details(answer: Reply) -> Read<QueueDetails> {
    let [packed, waiting, schedules, pairs] = answer.array()?;
    let mut pairs = pairs.list()?.into_iter();
    let mut fences = Vec::new();
    while let Some((of, largest)) = pairs.next().zip(pairs.next()) {
        fences
            .push(Fence { name: parse_optional_name(&of.text()?)?, token: decode_token(largest)? });
    }
    fences.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(QueueDetails {
        settings: packed.non_nil().map(|packed| decode_settings(&packed.bytes()?)).transpose()?,
        waiting_for_group: waiting.count()?,
        schedules: schedules.count()?,
        fences,
    })
}

pub(super) fn decode_queue_diagnostics(
    queue: &Name,
    answer: Reply,
    now: u64,
) -> Read<Box<QueueFacts>> {
    let [counts, notes, places, ends, of_memory] = answer.array()?;
    let [of_stats, packed, waiting, schedules] = counts.array()?;
    let [warn_after, paused_by, paused_for, has_groups] = notes.array()?;
    let [leased, first_waiting, group, in_group] = places.array()?;
    let [next_due, last_dead, died] = ends.array()?;
    let one = |job: Reply| job.non_nil().map(|job| decode_job_details(job, now)).transpose();
    let all = |jobs: Reply| {
        jobs.list()?.into_iter().map(|job| decode_job_details(job, now)).collect::<Read<_>>()
    };
    Ok(Box::new(QueueFacts {
        stats: decode_stats(queue.clone(), of_stats)?,
        settings: packed.non_nil().map(|packed| decode_settings(&packed.bytes()?)).transpose()?,
        waiting_for_group: waiting.count()?,
        schedules: schedules.count()?,
        warn_after_ms: warn_after.count_or_none()?,
        paused_by: parse_optional_name(&optional_text(paused_by)?.unwrap_or_default())?,
        paused_for_ms: paused_for.count_or_none()?,
        leased: all(leased)?,
        first_waiting: one(first_waiting)?,
        group: parse_optional_name(&optional_text(group)?.unwrap_or_default())?,
        in_group: all(in_group)?,
        next_due: one(next_due)?,
        last_dead: one(last_dead)?,
        died_lately: died.count()?,
        memory: decode_memory(of_memory)?,
        has_groups: has_groups.count()? > 0,
    }))
}

pub(super) fn decode_memory(answer: Reply) -> Read<QueueMemory> {
    let mut numbers = answer.list()?.into_iter();
    let mut next = || numbers.next().ok_or("the memory usage reply has too few fields")?.count();
    Ok(QueueMemory {
        bytes: Footprint {
            jobs: next()?,
            dead_letters: next()?,
            results: next()?,
            errors: next()?,
            other: next()?,
        },
        result_count: next()?,
        long_error_count: next()?,
        discarded: Discarded { results: next()?, errors: next()?, dead_letters: next()? },
        deletes_dead_letters: next()? > 0,
        deletable_count: next()?,
        deletable_bytes: next()?,
        deleted_for_memory: next()?,
        rate_bytes: next()?,
        reserved_bytes: next()?,
    })
}

pub(super) fn decode_schedules(answer: Reply) -> Read<QueryResult> {
    let [more, items] = answer.array()?;
    let one = |item: Reply| {
        let [name, value] = item.array()?;
        let name = JobId::parse(&name.text()?).map_err(|fault| fault.message)?;
        Ok((name, decode_schedule(&value.bytes()?)?))
    };
    let items = items.list()?.into_iter().map(one).collect::<Read<_>>()?;
    Ok(QueryResult::Schedules { items, more: more.count()? > 0 })
}
