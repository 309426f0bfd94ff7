//! Gathers what [`dsync_core::work`] needs to explain queues, for every store.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{Explain, Explained, QueueReply};
use dsync_core::Code;
use dsync_core::doctor::is_probe;
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use dsync_core::name::Name;
use dsync_core::queue::{Query, QueryResult, Stats};
use dsync_core::work::{
    Activity, ActivityReport, Obstacle, QueueReport, Survey, WARN_AFTER_MS, explain,
};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::schedules::{self, ScheduleHost};
use crate::telemetry::QueueFigures;

/// Queues that a survey explains, and that the metrics name: those with the oldest jobs.
const SURVEYED: usize = 1_000;
/// Queues that are explained at the same time. With all their consumers they fit into a reply.
const TOGETHER: usize = 25;
/// A survey begins no further queue after this time: the doctor and Prometheus wait for it.
const SURVEY: Duration = Duration::from_secs(1);
/// Warnings in a reply.
const WARNINGS_MAX: usize = 50;
/// Queues without jobs that a warning names.
const UNUSED_MAX: usize = 3;

/// What explanations need of a store and its nodes, besides what schedules do.
pub(super) trait Explains: ScheduleHost {
    /// What the other nodes that serve consumers have seen; `None` for one that does not answer.
    fn activity_elsewhere<'a>(
        &'a self,
        queues: &'a [Name],
    ) -> BoxFuture<'a, Vec<Option<ActivityReport>>>;

    /// Whether deliveries are held back for lack of memory.
    fn is_memory_full(&self, queue: &Name) -> bool;

    /// Whether this node has the metrics of all queues. Only one does, so that sums over nodes are right.
    fn has_figures(&self) -> bool;
}

pub(super) async fn answer(
    host: &impl Explains,
    request: &Explain,
    until: Instant,
) -> Result<QueueReply, Fault> {
    Ok(QueueReply::Explained(match request {
        Explain::Queue { queue, group } => {
            let seen = activity(host, std::slice::from_ref(queue)).await.queues.pop();
            let report = one(host, (queue, group.clone()), seen.unwrap_or_default(), until).await?;
            Explained::Queue(report.map(QueueReport::for_wire).map(Box::new))
        }
        Explain::All { prefixes } => {
            Explained::All(survey(host, prefixes.as_deref(), until).await?)
        }
        Explain::Activity(queues) => Explained::Activity(
            host.service().activities.report(queues.get(..TOGETHER).unwrap_or(queues)),
        ),
    }))
}

/// The figures for the metrics; none if the store does not answer.
pub(super) async fn figures(host: &impl Explains, until: Instant) -> Option<QueueFigures> {
    host.has_figures().then_some(())?;
    let mut all = list(host, until).await.ok()?;
    let unlisted = all.len().saturating_sub(SURVEYED);
    all.truncate(SURVEYED);
    let explained = if host.format().has(Rule::QueueObstacles) { all.as_slice() } else { &[] };
    let mut reports = reports(host, explained, until).await.ok()?.into_iter();
    let queues = all.into_iter().map(|stats| (stats, reports.next().flatten())).collect();
    Some(QueueFigures { queues, unlisted: count(unlisted) })
}

fn count(items: usize) -> u64 {
    u64::try_from(items).unwrap_or(u64::MAX)
}

fn unexpected() -> Fault {
    Fault::new(Code::Internal, "the reply belongs to another query")
}

async fn activity(host: &impl Explains, queues: &[Name]) -> ActivityReport {
    let others = host.activity_elsewhere(queues).await;
    let mut all = host.service().activities.report(queues);
    for ActivityReport { queues, starved } in others.into_iter().map(Option::unwrap_or_default) {
        let mut theirs = queues.into_iter();
        all.queues.iter_mut().for_each(|own| own.merge(theirs.next().unwrap_or_default()));
        all.starved.extend(starved);
    }
    all
}

async fn one(
    host: &impl Explains,
    (queue, group): (&Name, Option<Name>),
    activity: Activity,
    until: Instant,
) -> Result<Option<QueueReport>, Fault> {
    let query = Query::Facts { queue: queue.clone(), group, lately_ms: activity.span_ms };
    let QueryResult::Facts(facts) = host.query(&query, until).await? else {
        return Err(unexpected());
    };
    let Some(facts) = facts else { return Ok(None) };
    let of_schedules = if facts.schedules > 0 {
        schedules::findings(host, queue, until).await?
    } else {
        Vec::new()
    };
    Ok(Some(explain(&facts, &activity, of_schedules, host.is_memory_full(queue))))
}

/// All queues of users, those first that are most likely stuck.
pub(super) async fn list(host: &impl Explains, until: Instant) -> Result<Vec<Stats>, Fault> {
    let (mut all, mut goes_on) = (Vec::<Stats>::new(), true);
    while goes_on {
        let after = all.last().map(|stats| stats.queue.clone());
        let page = Query::Queues { prefix: String::new(), after, limit: u32::MAX };
        let QueryResult::Queues { items, more } = host.query(&page, until).await? else {
            return Err(unexpected());
        };
        goes_on = more && !items.is_empty();
        all.extend(items);
    }
    all.retain(|stats| !is_probe(stats.queue.as_str()));
    all.sort_by_key(|one| {
        // The counts have no age for jobs behind a group, or for dead ones. So these come before fresh ready jobs.
        let others = one.delayed + one.leased + one.dead;
        Reverse((one.oldest_ms.max((others > 0).then_some(WARN_AFTER_MS)), others))
    });
    Ok(all)
}

/// The reports on as many of these queues as there is time for, in their order.
async fn reports(
    host: &impl Explains,
    queues: &[Stats],
    until: Instant,
) -> Result<Vec<Option<QueueReport>>, Fault> {
    let (begun, mut all) = (Instant::now(), Vec::new());
    for some in queues.chunks(TOGETHER).take(SURVEYED / TOGETHER) {
        let names: Vec<Name> = some.iter().map(|stats| stats.queue.clone()).collect();
        let seen = names.iter().zip(activity(host, &names).await.queues);
        for report in
            join_all(seen.map(|(queue, seen)| one(host, (queue, None), seen, until))).await
        {
            all.push(report?);
        }
        if begun.elapsed() > SURVEY {
            break;
        }
    }
    Ok(all)
}

async fn survey(
    host: &impl Explains,
    prefixes: Option<&[String]>,
    until: Instant,
) -> Result<Survey, Fault> {
    let turn = Arc::clone(&host.service().surveys).acquire_owned();
    let _turn = tokio::time::timeout_at(until, turn)
        .await
        .map_err(|_| Fault::unavailable("too many clients check all queues at once"))?;
    let is_meant = |name: &Name| {
        let name = name.as_str();
        !is_probe(name) && prefixes.is_none_or(|all| all.iter().any(|one| name.starts_with(one)))
    };
    let (all, seen) = tokio::join!(list(host, until), activity(host, &[]));
    let (mut all, mut unused) = (all?, seen.starved);
    all.retain(|stats| is_meant(&stats.queue));
    unused.retain(|name| {
        is_meant(name) && !all.iter().any(|one| one.queue == *name && one.totals.pushed > 0)
    });
    unused.sort();
    unused.dedup();
    unused.truncate(UNUSED_MAX);
    let mut survey = Survey { unchecked: count(all.len()), ..Survey::default() };
    for report in reports(host, &all, until).await? {
        if survey.warnings.len() >= WARNINGS_MAX {
            break;
        }
        (survey.checked, survey.unchecked) = (survey.checked + 1, survey.unchecked - 1);
        let Some(QueueReport { stats, findings, .. }) = report else { continue };
        for mut finding in findings.into_iter().filter(|one| one.is_warning) {
            if let Obstacle::NoConsumer { unused_queues, .. } = &mut finding.obstacle {
                unused_queues.clone_from(&unused);
            }
            survey.warn(stats.queue.clone(), finding.obstacle);
        }
    }
    Ok(survey)
}
