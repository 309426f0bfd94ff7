//! Lets `dsctl` accept the `result.id` of a Django task in place of a job id.
//!
//! The Python client builds result ids in `django/_ids.py`. The format is `JOB:QUEUE`, or
//! `HASH@TIME` for a scheduled job whose id would be too long for Django. `JOB` and `TIME` are
//! percent-encoded.

use dsync_core::access::hex;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobId, JobLookup, Query};
use percent_encoding::percent_decode_str;
use sha2::{Digest as _, Sha256};

use super::jobs::send_lookup;
use super::kind::DJANGO_PAYLOAD_PREFIX;
use crate::{Backend, Result};

/// The number of hexadecimal digits in `HASH`.
const HASH_DIGITS: usize = 16;

/// Returns the job id that `id` stands for. A job that has exactly this id takes precedence.
pub(super) async fn resolve(backend: &dyn Backend, queue: &Name, id: &JobId) -> Result<JobId> {
    // Over HTTP, use the id unchanged. Programs pass exact job ids, and translating one could
    // select a different job.
    if backend.is_paged() {
        return Ok(id.clone());
    }
    let task = find_job_id_for_result_id(backend, queue, id).await?;
    Ok(task.unwrap_or_else(|| id.clone()))
}

async fn find_job_id_for_result_id(
    backend: &dyn Backend,
    queue: &Name,
    id: &JobId,
) -> Result<Option<JobId>> {
    let Some(decoded) = decode(backend, queue, id.as_str()).await? else { return Ok(None) };
    let lookup = |id: &JobId| Query::Lookup { queue: queue.clone(), id: id.clone(), whole: false };
    backend.renew_time();
    if send_lookup(backend, lookup(id)).await? != JobLookup::Unknown {
        return Ok(None);
    }
    let may_be_task = match send_lookup(backend, lookup(&decoded)).await? {
        JobLookup::Present(job) => job.view.payload.starts_with(DJANGO_PAYLOAD_PREFIX),
        JobLookup::Ended(_) => true,
        JobLookup::Unknown => false,
    };
    Ok(may_be_task.then_some(decoded))
}

/// Returns the job id in a result id, or `None` if the text is not a result id of this queue.
async fn decode(backend: &dyn Backend, queue: &Name, text: &str) -> Result<Option<JobId>> {
    let unquote = |part| percent_decode_str(part).decode_utf8_lossy();
    if let Some((job, suffix)) = text.split_once(':') {
        return Ok(JobId::parse(&unquote(job)).ok().filter(|_| suffix == queue.as_str()));
    }
    let is_hash = |part: &str| {
        part.len() == HASH_DIGITS && part.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    let Some((hash, time)) = text.split_once('@').filter(|(hash, _)| is_hash(hash)) else {
        return Ok(None);
    };
    let schedules = super::cron::all(backend, queue).await?;
    let schedule = schedules
        .iter()
        .map(|schedule| &schedule.name)
        .find(|name| hex(&Sha256::digest(format!("{queue}\n{name}"))).starts_with(hash));
    Ok(schedule.and_then(|name| JobId::parse(&format!("{name}@{}", unquote(time))).ok()))
}
