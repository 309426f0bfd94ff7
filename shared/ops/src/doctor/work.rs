//! Finds the queues and locks that are stuck.

use std::time::Duration;

use dsync::api::{Explain, Explained, NodeInfo};
use dsync_core::Code;
use dsync_core::node::Role;
use dsync_core::work::Survey;
use dsync_doctor::WorkObservation;

use crate::lock::holders::fetch_failed_acquire_findings;
use crate::lock::{Holders, List};
use crate::queue::service::explain;
use crate::{Backend, Error, Result};

/// Timeout for the queue survey and for the lock survey. It is short because the doctor aims to
/// finish within five seconds.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of lock warnings. The locks with the most waiters are reported first.
const LOCKS_MAX: usize = 20;

/// Searches for stuck queues and locks, skipping a role if none of `nodes` serves it.
pub async fn find_stuck_work(backend: &dyn Backend, nodes: &[&NodeInfo]) -> WorkObservation {
    backend.renew_time();
    let serves = |role| nodes.iter().any(|node| node.role == role && node.state == "serving");
    let (queues, locks) = tokio::join!(
        run_survey_with_timeout(serves(Role::Queue), find_stuck_queues(backend)),
        run_survey_with_timeout(serves(Role::Lock), find_stuck_locks(backend))
    );
    WorkObservation { queues, locks }
}

async fn run_survey_with_timeout(
    is_served: bool,
    survey: impl Future<Output = Result<Survey>>,
) -> Option<std::result::Result<Survey, String>> {
    is_served.then_some(())?;
    let Ok(found) = tokio::time::timeout(SURVEY_TIMEOUT, survey).await else {
        return Some(Err("the request timed out".to_owned()));
    };
    match found.map_err(Error::into_fault) {
        // A monitor may not see queues and locks.
        Err(fault) if fault.code == Code::Denied => None,
        found => Some(found.map_err(|fault| fault.message)),
    }
}

async fn find_stuck_queues(backend: &dyn Backend) -> Result<Survey> {
    let found = explain(backend, Explain::All { prefixes: None }).await?;
    if let Explained::All(survey) = found.reply {
        Ok(survey)
    } else {
        Err(Error::unexpected_reply(&found.by))
    }
}

async fn find_stuck_locks(backend: &dyn Backend) -> Result<Survey> {
    let (mut awaited, _) = List { waiting: true, ..List::default() }.fetch_pages(backend).await?;
    awaited.sort_by_key(|lock| std::cmp::Reverse(lock.waiters.len()));
    let holders = Holders::fetch_first_holders(backend, &awaited).await;
    let mut survey = Survey::default();
    let skipped = fetch_failed_acquire_findings(backend, None)
        .await?
        .into_iter()
        .map(|(name, it)| (name, Some(it)));
    let awaited = awaited.iter().map(|lock| (lock.name.clone(), holders.blocking_finding(lock)));
    for (name, finding) in awaited.chain(skipped) {
        survey.checked += 1;
        match finding.filter(|finding| finding.is_warning) {
            Some(_) if survey.warnings.len() == LOCKS_MAX => survey.unchecked += 1,
            found => survey.warnings.extend(found.map(|found| (name, found.obstacle))),
        }
    }
    Ok(survey)
}
