//! Collects the data that [`dsync_core::work`] needs to diagnose queues, for both Raft and Redis.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{Explain, Explained, QueueReply};
use dsync_core::Code;
use dsync_core::did_you_mean::closest_name;
use dsync_core::problem::is_probe_name;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Query, QueryResult, Stats};
use dsync_core::work::{
    Activity, ActivityReport, Finding, QueueReport, QueueSummary, Survey, WARN_AFTER_MS,
    explain_queue, explain_returns,
};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::schedules::{self, ScheduleHost};
use crate::telemetry::QueueFigures;

/// Maximum number of queues in the metrics or in a survey (a check of all queues). Queues with the
/// oldest jobs come first.
const SURVEY_QUEUES_MAX: usize = 1_000;
/// Number of queues that are diagnosed concurrently, chosen so that the activity of all their
/// consumers fits into one reply.
const BATCH_SIZE: usize = 25;
/// A check of all queues starts no further batch after this time, because the doctor or Prometheus
/// is waiting.
const SURVEY_TIME_LIMIT: Duration = Duration::from_secs(1);
/// A survey of all queues includes no further queue once it has this many warnings.
const WARNINGS_MAX: usize = 50;
/// Maximum number of notes in a survey of all queues.
const NOTES_MAX: usize = 5;
/// Maximum number of name prefixes in a survey (a check of all queues). It is limited because each
/// prefix is compared with every queue name.
const PREFIXES_MAX: usize = 1_000;

/// The operations that queue diagnostics need from a store, in addition to [`ScheduleHost`].
pub(super) trait Explains: ScheduleHost {
    /// Sends a request to the other nodes that serve consumers. An entry is `None` if that node did
    /// not respond.
    fn ask_peers(&self, request: Explain) -> BoxFuture<'_, Vec<Option<Explained>>>;

    /// Returns whether this node exports the per-queue metrics. Only one node should, so that sums
    /// across nodes are correct.
    fn exports_metrics(&self) -> bool;
}

pub(super) async fn handle_explain_request(
    host: &impl Explains,
    request: &Explain,
    until: Instant,
) -> Result<QueueReply, CausedFault> {
    Ok(QueueReply::Explained(match request {
        Explain::Queue { queue, group } => {
            let seen = collect_activity(host, std::slice::from_ref(queue)).await.queues.pop();
            let mut report =
                fetch_queue_report(host, queue, group.clone(), seen.unwrap_or_default(), until)
                    .await?;
            if let Some(report) = report.as_mut().filter(|it| it.lacks_consumer()) {
                report
                    .point_to_unused_queues(&find_similar_unused_queue(host, queue, until).await?);
            }
            Explained::Queue(report.map(Box::new))
        }
        Explain::All { prefixes } => {
            Explained::All(diagnose_all_queues(host, prefixes.as_deref(), until).await?)
        }
        Explain::Activity(queues) => Explained::Activity(
            host.service().activities.report(queues.get(..BATCH_SIZE).unwrap_or(queues)),
        ),
        Explain::Summaries { is_local } => Explained::Summaries(summarize(host, *is_local).await),
    }))
}

async fn summarize(host: &impl Explains, is_local: bool) -> Vec<QueueSummary> {
    let mut all = host.service().activities.summarize();
    if !is_local {
        for reply in host.ask_peers(Explain::Summaries { is_local: true }).await {
            if let Some(Explained::Summaries(theirs)) = reply {
                all.extend(theirs);
            }
        }
    }
    QueueSummary::merge(all)
}

/// Collects the per-queue metrics. Returns `None` if another node exports them, or if the store
/// does not respond.
pub(super) async fn collect_metrics(host: &impl Explains, until: Instant) -> Option<QueueFigures> {
    host.exports_metrics().then_some(())?;
    let mut all = list_queues(host, until).await.ok()?;
    let unlisted = all.len().saturating_sub(SURVEY_QUEUES_MAX);
    all.truncate(SURVEY_QUEUES_MAX);
    let mut reports = build_reports(host, &all, until).await.ok()?.into_iter();
    let queues = all.into_iter().map(|stats| (stats, reports.next().flatten())).collect();
    Some(QueueFigures { queues, unlisted: saturating_u64(unlisted) })
}

fn saturating_u64(items: usize) -> u64 {
    u64::try_from(items).unwrap_or(u64::MAX)
}

fn unexpected_reply() -> CausedFault {
    CausedFault::new(Code::Internal, "unexpected reply type for a queue query")
}

async fn collect_activity(host: &impl Explains, queues: &[Name]) -> ActivityReport {
    let others =
        host.ask_peers(Explain::Activity(queues.to_vec())).await.into_iter().map(|reply| {
            if let Some(Explained::Activity(seen)) = reply {
                seen
            } else {
                ActivityReport::default()
            }
        });
    let mut all = host.service().activities.report(queues);
    for ActivityReport { queues, starved } in others {
        let mut theirs = queues.into_iter();
        all.queues.iter_mut().for_each(|own| own.merge(theirs.next().unwrap_or_default()));
        all.starved.extend(starved);
    }
    all
}

async fn fetch_queue_report(
    host: &impl Explains,
    queue: &Name,
    group: Option<Name>,
    activity: Activity,
    until: Instant,
) -> Result<Option<QueueReport>, CausedFault> {
    let query = Query::Facts { queue: queue.clone(), group, lately_ms: activity.span_ms };
    let QueryResult::Facts(facts) = host.query(&query, until).await? else {
        return Err(unexpected_reply());
    };
    let Some(facts) = facts else { return Ok(None) };
    let of_schedules = if facts.schedules > 0 {
        schedules::diagnose_schedules(host, queue, until).await?
    } else {
        Vec::new()
    };
    let mut of_jobs = Vec::new();
    for returns in activity.returned_jobs() {
        let query = Query::Job { queue: queue.clone(), id: returns.id.clone() };
        let QueryResult::Job(job) = host.query(&query, until).await? else {
            return Err(unexpected_reply());
        };
        match job.and_then(|job| explain_returns(returns, &job, &activity, facts.warn_after_ms)) {
            Some(finding) => of_jobs.push(finding),
            None => host.service().activities.forget_returns(queue, &returns.id),
        }
    }
    Ok(Some(explain_queue(&facts, &activity, of_schedules, of_jobs)))
}

/// Returns the queue with a similar name that consumers poll although it never had a job, if any.
async fn find_similar_unused_queue(
    host: &impl Explains,
    queue: &Name,
    until: Instant,
) -> Result<Vec<Name>, CausedFault> {
    let mut polled = collect_activity(host, &[]).await.starved;
    let similar = closest_name(queue.as_str(), polled.iter().map(Name::as_str)).map(str::to_owned);
    polled.retain(|name| Some(name.as_str()) == similar.as_deref());
    let Some(name) = polled.pop() else { return Ok(Vec::new()) };
    let report = fetch_queue_report(host, &name, None, Activity::default(), until).await?;
    Ok(if report.is_some_and(|it| it.stats.totals.pushed > 0) { Vec::new() } else { vec![name] })
}

/// Lists all queues except probe queues, starting with those most likely to be stuck.
pub(super) async fn list_queues(
    host: &impl Explains,
    until: Instant,
) -> Result<Vec<Stats>, CausedFault> {
    let mut all = Vec::<Stats>::new();
    let mut has_more = true;
    while has_more {
        let after = all.last().map(|stats| stats.queue.clone());
        let page = Query::Queues { prefix: String::new(), after, limit: u32::MAX };
        let QueryResult::Queues { items, more } = host.query(&page, until).await? else {
            return Err(unexpected_reply());
        };
        has_more = more && !items.is_empty();
        all.extend(items);
    }
    all.retain(|stats| !is_probe_name(stats.queue.as_str()));
    all.sort_by_key(|one| {
        // The stats have no age for dead jobs or jobs that wait for their group, so rank such
        // queues ahead of queues that only have recent ready jobs.
        let others = one.delayed + one.leased + one.dead;
        Reverse((one.oldest_ms.max((others > 0).then_some(WARN_AFTER_MS)), others))
    });
    Ok(all)
}

/// Builds reports for `queues`, in order, until the survey's time or queue limit is reached.
async fn build_reports(
    host: &impl Explains,
    queues: &[Stats],
    until: Instant,
) -> Result<Vec<Option<QueueReport>>, CausedFault> {
    let begun = Instant::now();
    let mut all = Vec::new();
    for some in queues.chunks(BATCH_SIZE).take(SURVEY_QUEUES_MAX / BATCH_SIZE) {
        let names: Vec<Name> = some.iter().map(|stats| stats.queue.clone()).collect();
        let seen = names.iter().zip(collect_activity(host, &names).await.queues);
        for report in
            join_all(seen.map(|(queue, seen)| fetch_queue_report(host, queue, None, seen, until)))
                .await
        {
            all.push(report?);
        }
        if begun.elapsed() > SURVEY_TIME_LIMIT {
            break;
        }
    }
    Ok(all)
}

async fn diagnose_all_queues(
    host: &impl Explains,
    prefixes: Option<&[String]>,
    until: Instant,
) -> Result<Survey, CausedFault> {
    if prefixes.is_some_and(|all| all.len() > PREFIXES_MAX) {
        let text = format!("at most {PREFIXES_MAX} prefixes can be checked at once");
        return Err(CausedFault::new(Code::InvalidArgument, text));
    }
    let turn = Arc::clone(&host.service().surveys).acquire_owned();
    let _turn = tokio::time::timeout_at(until, turn).await.map_err(|_| {
        CausedFault::unavailable(
            "timed out waiting to check all queues: too many checks are running",
        )
    })?;
    let is_selected = |name: &Name| {
        let name = name.as_str();
        !is_probe_name(name)
            && prefixes.is_none_or(|all| all.iter().any(|one| name.starts_with(one)))
    };
    let (all, seen) = tokio::join!(list_queues(host, until), collect_activity(host, &[]));
    let mut all = all?;
    let mut unused = seen.starved;
    all.retain(|stats| is_selected(&stats.queue));
    unused.retain(|name| {
        is_selected(name) && !all.iter().any(|one| one.queue == *name && one.totals.pushed > 0)
    });
    unused.sort();
    unused.dedup();
    let mut survey = Survey { unchecked: saturating_u64(all.len()), ..Survey::default() };
    for report in build_reports(host, &all, until).await? {
        if survey.warnings.len() >= WARNINGS_MAX {
            break;
        }
        (survey.checked, survey.unchecked) = (survey.checked + 1, survey.unchecked - 1);
        let Some(mut report) = report else { continue };
        report.point_to_unused_queues(&unused);
        survey.memory_bytes += report.memory.bytes.total();
        let QueueReport { stats, findings, .. } = report;
        for Finding { obstacle, is_warning } in findings {
            if is_warning {
                survey.warnings.push((stats.queue.clone(), obstacle));
            } else if obstacle.is_noteworthy() && survey.notes.len() < NOTES_MAX {
                survey.notes.push((stats.queue.clone(), obstacle));
            }
        }
    }
    Ok(survey)
}
