//! Encodes the calls of the read script, and decodes its replies.

use super::decode::decode_state;
use super::encode::{encode_decimal, id_bytes, optional_number};
use super::lookup::{
    decode_census, decode_exported_jobs, decode_lookup, decode_memory, decode_queue_details,
    decode_queue_diagnostics, decode_scan, decode_schedules,
};
use super::options::{decode_successor, name_bytes};
use super::record::{
    DeliveryHistory, Life, Record, decode_counters, decode_limits, parse_consumer,
};
use super::{PARTITIONS, names_key, partition, prefix, queue_key};
use crate::protocol::name::{NAME_MAX, Name};
use crate::queue::export::FETCH_MAX;
use crate::queue::view::take_fitting_jobs;
use crate::queue::{
    BATCH_MAX, Backoff, INSTANT_MAX_MS, JOBS_PAGE, JobView, QUEUES_PAGE, Query, QueryResult,
    ScheduleFilter, State, Stats,
};
use crate::redis::Call;
use crate::redis::reply::{Read, Reply};
use crate::work::WARN_AFTER_MS;

/// Encodes the calls of [`READS`](super::READS) that answer a query. Listing queues takes one call
/// per partition, `Memory` one per queue, and any other query a single call.
///
/// # Time
/// Redis's clock is used; `now_ms` is for tests.
pub fn encode_query(query: &Query, now_ms: Option<u64>) -> Vec<Call> {
    let one = |queue: &Name, args: Vec<Vec<u8>>| {
        let keys = vec![queue_key(queue), names_key(partition(queue))];
        vec![Call { keys, args: std::iter::once(optional_number(now_ms)).chain(args).collect() }]
    };
    match query {
        Query::Queues { prefix: begin, after, limit } => {
            let limit = (*limit).clamp(1, QUEUES_PAGE).saturating_add(1);
            // Truncate the prefix, because it is copied for each partition. A prefix that is longer
            // than any name still matches nothing afterwards.
            let begin: String = begin.chars().take(NAME_MAX + 1).collect();
            let from = match after {
                Some(after) if after.as_str() >= begin.as_str() => format!("({after}"),
                _ => format!("[{begin}"),
            };
            // This byte never occurs in UTF-8, so it sorts after all names with this prefix.
            let to = [b"[", begin.as_bytes(), &[0xff]].concat();
            let of_partition = |partition| Call {
                keys: vec![names_key(partition)],
                args: vec![
                    optional_number(now_ms),
                    "Q".into(),
                    from.clone().into(),
                    to.clone(),
                    encode_decimal(limit),
                    prefix(partition).into(),
                ],
            };
            (0..PARTITIONS).map(of_partition).collect()
        }
        Query::Stats { queue } => one(queue, vec!["S".into()]),
        Query::Peek { queue, state, skip, limit } => {
            let limit = (*limit).clamp(1, JOBS_PAGE);
            let state = state_letter(*state).into();
            one(
                queue,
                vec!["V".into(), Vec::new(), state, encode_decimal(*skip), encode_decimal(limit)],
            )
        }
        Query::Job { queue, id } => one(queue, vec!["J".into(), id_bytes(id)]),
        Query::Audit { queue } => one(queue, vec!["C".into()]),
        Query::Lookup { queue, id, whole } => {
            one(queue, vec!["L".into(), id_bytes(id), encode_decimal(*whole)])
        }
        Query::Scan { queue, state, cursor, whole } => one(
            queue,
            vec!["A".into(), cursor.clone(), state_letter(*state).into(), encode_decimal(*whole)],
        ),
        Query::Awaited { queue, id, generation } => {
            let renamed = id_bytes(&id.renamed_for_generation(*generation));
            one(queue, vec!["G".into(), id_bytes(id), generation.to_be_bytes().to_vec(), renamed])
        }
        Query::Census { queue, cursor, with_dead, backup } => {
            let backup = optional_number(*backup);
            one(queue, vec!["I".into(), cursor.clone(), encode_decimal(*with_dead), backup])
        }
        Query::Fetch { queue, keys, backup } => {
            let keys = keys.iter().take(FETCH_MAX).map(|key| key.0.clone());
            one(queue, ["F".into(), optional_number(*backup)].into_iter().chain(keys).collect())
        }
        Query::Successor { queue, id, backup } => {
            one(queue, vec!["N".into(), id_bytes(id), optional_number(*backup)])
        }
        Query::Facts { queue, group, lately_ms } => {
            let group = name_bytes(group.as_ref()).into();
            one(
                queue,
                vec!["E".into(), group, encode_decimal(*lately_ms), encode_decimal(WARN_AFTER_MS)],
            )
        }
        Query::Memory(queues) => {
            queues.iter().take(BATCH_MAX).flat_map(|queue| one(queue, vec!["M".into()])).collect()
        }
        Query::Details { queue } => one(queue, vec!["D".into()]),
        Query::Schedules { queue, filter } => {
            let (how, which) = match filter {
                ScheduleFilter::Named(name) => ("n", name.as_str().into()),
                ScheduleFilter::After(name) => {
                    ("a", name.as_ref().map_or_default(|name| name.as_str().into()))
                }
                ScheduleFilter::DueBy(ms) => ("d", encode_decimal(INSTANT_MAX_MS.min(*ms))),
            };
            one(queue, vec!["Y".into(), how.into(), which])
        }
    }
}

fn state_letter(state: State) -> &'static str {
    match state {
        State::Ready => "r",
        State::Delayed => "z",
        State::Leased => "l",
        State::Dead => "x",
        State::Done => "o",
    }
}

/// Returns the follow-up to a call that stopped early to avoid blocking Redis, or `None` if the
/// query is complete. The follow-up may return the rest of a page.
pub fn follow_up_call(call: &Call, reply: &Reply) -> Option<Call> {
    let Reply::List(parts) = reply else {
        return None;
    };
    let Some(Reply::List(page)) = parts.get(1) else {
        return None;
    };
    let [_, Reply::List(found), Reply::Bytes(from)] = page.as_slice() else {
        return None;
    };
    let mut next = call.clone();
    next.args.get_mut(2).filter(|_| !from.is_empty())?.clone_from(from);
    if let [_, _, _, _, skip, limit] = next.args.as_mut_slice()
        && call.args.get(1).is_some_and(|letter| letter == b"V")
    {
        let read = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<usize>().ok();
        let passed = read(skip)? + found.len();
        let wanted = read(limit)?.checked_sub(found.len())?;
        (*skip, *limit) = (encode_decimal(passed), encode_decimal(wanted));
    }
    Some(next)
}

/// Decodes the replies to the calls that [`encode_query`] created for `query`, in order, each
/// followed by those to its follow-up calls.
///
/// # Errors
/// Replies that the script never sends; the text is for the log.
pub fn decode_query(query: &Query, replies: Vec<Reply>) -> Result<QueryResult, String> {
    let mut answers = Vec::with_capacity(replies.len());
    for reply in replies {
        let [now, answer] = reply.array()?;
        answers.push((now.count()?, answer));
    }
    if let Query::Queues { limit, .. } = query {
        let lists = answers.into_iter().map(|(_, answer)| decode_queue_list(answer));
        return Ok(merge_partitions(lists.collect::<Read<_>>()?, *limit));
    }
    if let Query::Peek { .. } = query {
        return decode_jobs_page(answers);
    }
    if let Query::Memory(_) = query {
        let all = answers.into_iter().map(|(_, answer)| decode_memory(answer));
        return all.collect::<Read<_>>().map(QueryResult::Memory);
    }
    let (now, answer) = answers.pop().ok_or("Redis returned no answer to the query")?;
    match query {
        Query::Stats { queue } => {
            let stats = answer.non_nil().map(|answer| decode_stats(queue.clone(), answer));
            Ok(QueryResult::Stats(stats.transpose()?))
        }
        Query::Job { .. } => {
            let found = answer.non_nil().map(|answer| decode_job_view(answer, now)).transpose()?;
            Ok(QueryResult::Job(found.map(|(view, ..)| view)))
        }
        Query::Lookup { .. } | Query::Awaited { .. } => {
            decode_lookup(answer, now).map(QueryResult::Lookup)
        }
        Query::Census { .. } => decode_census(answer).map(QueryResult::Census),
        Query::Fetch { .. } => decode_exported_jobs(answer, now).map(QueryResult::Fetched),
        Query::Scan { .. } => decode_scan(answer, now),
        Query::Successor { .. } => {
            let found =
                answer.non_nil().map(|value| decode_successor(&value.bytes()?)).transpose()?;
            Ok(QueryResult::Successor(found.map(Box::new)))
        }
        Query::Details { .. } => {
            Ok(QueryResult::Details(answer.non_nil().map(decode_queue_details).transpose()?))
        }
        Query::Schedules { .. } => decode_schedules(answer),
        Query::Facts { queue, .. } => Ok(QueryResult::Facts(
            answer.non_nil().map(|all| decode_queue_diagnostics(queue, all, now)).transpose()?,
        )),
        Query::Audit { .. } | Query::Queues { .. } | Query::Peek { .. } | Query::Memory(_) => {
            let words = answer.list()?.into_iter().map(Reply::text);
            Ok(QueryResult::Audit(words.collect::<Read<_>>()?))
        }
    }
}

/// Merges the queues of all partitions into one page, sorted by name. Each list must be sorted, and
/// have one more queue than the page if there are that many.
fn merge_partitions(lists: Vec<Vec<Stats>>, limit: u32) -> QueryResult {
    let mut items: Vec<Stats> = lists.into_iter().flatten().collect();
    items.sort_by(|a, b| a.queue.cmp(&b.queue));
    let limit = usize::try_from(limit.clamp(1, QUEUES_PAGE)).unwrap_or(1);
    let more = items.len() > limit;
    items.truncate(limit);
    QueryResult::Queues { items, more }
}

/// Decodes the replies that together form one page of jobs.
fn decode_jobs_page(parts: Vec<(u64, Reply)>) -> Read<QueryResult> {
    let mut all = Vec::new();
    let mut more = false;
    for (now, part) in parts {
        let [is_more, views, _] = part.array()?;
        more = is_more.count()? > 0;
        for one in views.list()? {
            all.push(decode_job_view(one, now)?.0);
        }
    }
    let (items, more) = take_fitting_jobs(all.into_iter(), more);
    Ok(QueryResult::Jobs { items, more })
}

fn decode_queue_list(answer: Reply) -> Read<Vec<Stats>> {
    let [_, answer, _] = answer.array()?;
    let one = |answer: Reply| {
        let [name, counts] = answer.array()?;
        let name = Name::parse("queue", &name.text()?).map_err(|fault| fault.message)?;
        decode_stats(name, counts)
    };
    answer.list()?.into_iter().map(one).collect()
}

pub(super) fn decode_stats(queue: Name, answer: Reply) -> Read<Stats> {
    let [ready, delayed, leased, dead, oldest, packed, paused, of_limits] = answer.array()?;
    let (bytes, totals) = decode_counters(&packed.bytes()?)?;
    Ok(Stats {
        queue,
        ready: ready.count()?,
        delayed: delayed.count()?,
        leased: leased.count()?,
        dead: dead.count()?,
        oldest_ms: oldest.count_or_none()?,
        bytes,
        paused: paused.non_nil().map(Reply::text).transpose()?,
        limits: decode_limits(of_limits.non_nil().map(Reply::bytes).transpose()?)?,
        totals,
    })
}

/// Decodes a job's view, together with the backoff and TTL from its record.
pub(super) fn decode_job_view(answer: Reply, now: u64) -> Read<(JobView, Backoff, Life)> {
    let [id, letter, record, history, time, holder, cause] = answer.array()?;
    let state = decode_state(letter.bytes()?.first().copied().unwrap_or(0))?;
    let record = Record::read(&id.bytes()?, record.bytes()?)?;
    let history = DeliveryHistory::read(history.non_nil().map(Reply::bytes).transpose()?)?;
    let holder = holder.non_nil().map(Reply::text).transpose()?;
    let view = JobView {
        id: record.id,
        state,
        priority: record.priority,
        attempts: history.attempts.saturating_add(u32::from(state == State::Leased)),
        max_attempts: record.max_attempts,
        age_ms: now.saturating_sub(record.pushed_ms),
        time_ms: time.count()?,
        consumer: holder.map(|text| parse_consumer(&text)).transpose()?.or(history.consumer),
        errors: history.errors,
        cause: cause.non_nil().map(Reply::text).transpose()?,
        headers: record.headers,
        payload: record.payload,
        payload_bytes: record.payload_bytes,
    };
    Ok((view, record.backoff, record.life))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::{Limits, Totals};

    fn empty_stats(text: &str) -> Stats {
        Stats {
            queue: Name::parse("queue", text).unwrap(),
            ready: 0,
            delayed: 0,
            leased: 0,
            dead: 0,
            oldest_ms: None,
            bytes: 0,
            paused: None,
            limits: Limits::default(),
            totals: Totals::default(),
        }
    }

    #[test]
    fn a_long_prefix_is_not_copied_for_each_partition() {
        let query = Query::Queues { prefix: "é".repeat(100_000), after: None, limit: 10 };
        let arguments = encode_query(&query, None).into_iter().flat_map(|call| call.args);
        let longest = arguments.map(|argument| argument.len()).max().unwrap();
        assert!((NAME_MAX + 2..1_024).contains(&longest), "{longest}");
    }

    #[test]
    fn partition_results_are_merged_into_one_sorted_page() {
        let lists = || {
            vec![
                vec![empty_stats("b"), empty_stats("d")],
                vec![],
                vec![empty_stats("a"), empty_stats("c")],
            ]
        };
        let names = |result: QueryResult| {
            let QueryResult::Queues { items, more } = result else { panic!("{result:?}") };
            (items.iter().map(|one| one.queue.to_string()).collect::<String>(), more)
        };
        assert_eq!(names(merge_partitions(lists(), 3)), ("abc".to_owned(), true));
        assert_eq!(names(merge_partitions(lists(), 4)), ("abcd".to_owned(), false));
        assert_eq!(
            names(merge_partitions(lists(), 0)),
            ("a".to_owned(), true),
            "a page has at least one"
        );
    }
}
