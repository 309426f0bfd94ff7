//! Decodes the replies of `lua/lookup.lua`.

use super::options::{name, schedule, settings};
use super::query::view;
use crate::queue::{
    Fence, JobDetails, JobEnd, JobId, JobLookup, JobResult, QueryResult, QueueDetails,
};
use crate::redis::bytes::Bytes;
use crate::redis::reply::{Read, Reply};

fn token(reply: Reply) -> Read<u64> {
    Bytes(&reply.bytes()?).number(8)
}

fn text(reply: Reply) -> Read<Option<String>> {
    reply.option().map(Reply::text).transpose()
}

fn details(answer: Reply, now: u64) -> Read<JobDetails> {
    let [found, held, group, waits, timeout, retention, ttl, at, progress, cancelled, successor] =
        answer.array()?;
    let (view, backoff, life) = view(found, now)?;
    let token = held.option().map(token).transpose()?;
    Ok(JobDetails {
        view,
        token,
        // A token is the time of its pop, in microseconds.
        leased_for_ms: token.map(|token| now.saturating_sub(token / 1_000)),
        backoff,
        ttl_ms: ttl.count_or_none()?.unwrap_or(life.ttl_ms),
        ttl_left_ms: (life.expires_ms > 0).then(|| life.expires_ms.saturating_sub(now)),
        at_ms: at.count_or_none()?,
        group: name(&text(group)?.unwrap_or_default())?,
        waits_for_group: waits.count()? > 0,
        timeout_ms: timeout.count()?,
        retention_ms: retention.count_or_none()?,
        progress: text(progress)?,
        is_cancelled: cancelled.count()? > 0,
        has_successor: successor.count()? > 0,
    })
}

pub(super) fn lookup(answer: Reply, now: u64) -> Read<JobLookup> {
    let Some(answer) = answer.option() else {
        return Ok(JobLookup::Unknown);
    };
    let Reply::Bytes(end) = answer else {
        return Ok(JobLookup::Present(Box::new(details(answer, now)?)));
    };
    if end.is_empty() {
        return Ok(JobLookup::Ended(JobEnd::REMEMBERED));
    }
    let mut bytes = Bytes(&end);
    let (at_ms, until_ms, how) = (bytes.number(6)?, bytes.number(6)?, bytes.take(1)?);
    Ok(JobLookup::Ended(JobEnd {
        is_cancelled: how == b"c",
        result: (how == b"r").then(|| JobResult(bytes.0.to_vec())),
        ago_ms: Some(now.saturating_sub(at_ms)),
        kept_ms: Some(until_ms.saturating_sub(now)),
    }))
}

pub(super) fn scan(answer: Reply, now: u64) -> Read<QueryResult> {
    let [items, next] = answer.array()?;
    let items = items.list()?.into_iter().map(|one| details(one, now)).collect::<Read<_>>()?;
    Ok(QueryResult::Scan { items, next: next.option().map(Reply::bytes).transpose()? })
}

pub(super) fn queue_details(answer: Reply) -> Read<QueueDetails> {
    let [packed, waiting, schedules, pairs] = answer.array()?;
    let (mut pairs, mut fences) = (pairs.list()?.into_iter(), Vec::new());
    while let Some((of, largest)) = pairs.next().zip(pairs.next()) {
        fences.push(Fence { name: name(&of.text()?)?, token: token(largest)? });
    }
    fences.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(QueueDetails {
        settings: packed.option().map(|packed| settings(&packed.bytes()?)).transpose()?,
        waiting_for_group: waiting.count()?,
        schedules: schedules.count()?,
        fences,
    })
}

pub(super) fn schedules(answer: Reply) -> Read<QueryResult> {
    let [more, items] = answer.array()?;
    let one = |item: Reply| {
        let [name, value] = item.array()?;
        let name = JobId::parse(&name.text()?).map_err(|fault| fault.message)?;
        Ok((name, schedule(&value.bytes()?)?))
    };
    let items = items.list()?.into_iter().map(one).collect::<Read<_>>()?;
    Ok(QueryResult::Schedules { items, more: more.count()? > 0 })
}
