//! Reports stuck queues and locks. These findings are only warnings, because the cluster itself
//! works.

use dsync_core::problem::CheckId;
use dsync_core::protocol::name::Name;
use dsync_core::text::count_with_noun;
use dsync_core::work::Survey;

use super::observations::Observations;
use super::{Check, Subject};

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let queues = observed
        .work
        .queues
        .iter()
        .map(|all| stuck_work_checks(all, "queue", CheckId::JobsDelivered, Subject::Queue));
    let locks = observed
        .work
        .locks
        .iter()
        .map(|all| stuck_work_checks(all, "lock", CheckId::LocksReleased, Subject::Lock));
    queues.chain(locks).flatten().collect()
}

fn stuck_work_checks(
    survey: &Result<Survey, String>,
    noun: &str,
    id: CheckId,
    subject: fn(Name) -> Subject,
) -> Vec<Check> {
    let survey @ Survey { checked, unchecked, .. } = match survey {
        Ok(survey) => survey,
        Err(why) => return vec![Check::unknown(id, format!("no {noun} was checked: {why}"))],
    };
    let found = survey.warnings.iter().map(|(name, obstacle)| {
        Check::warn(
            obstacle.name_and_check_id().1,
            format!("{noun} {name}: {}", obstacle.summary()),
        )
        .with_subject(subject(name.clone()))
        .with_fix(obstacle.fix(name))
    });
    let mut checks: Vec<Check> = found.collect();
    if *unchecked > 0 {
        let rest = count_with_noun(*unchecked, &format!("more {noun}"));
        checks
            .push(Check::skip(id, format!("the report omits {rest}: see dsctl {noun} show NAME")));
    } else if checks.is_empty() && *checked > 0 {
        checks.push(Check::pass(id, format!("no {noun} is stuck: {checked} checked")));
    }
    checks
}

/// Describes the obstacles that are no warnings yet, and the queues that were not examined.
pub(super) fn notes(observed: &Observations) -> Vec<String> {
    let Some(Ok(survey)) = &observed.work.queues else { return Vec::new() };
    let notes = survey.notes.iter().map(|(name, it)| format!("queue {name}: {}", it.summary()));
    let omitted = count_with_noun(survey.unchecked, "more queue");
    notes.chain((survey.unchecked > 0).then(|| format!("the report omits {omitted}"))).collect()
}
