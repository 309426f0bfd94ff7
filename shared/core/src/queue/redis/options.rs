//! Encodes and decodes JOB, OPTIONS, SETTINGS and SCHEDULE in `lua/common.lua`.

use super::encode::{encode_job, encode_job_header, limits_bytes};
use super::record::Record;
use crate::compat::record::OptionalFields as _;
use crate::protocol::name::Name;
use crate::queue::{
    Backoff, DELAY_MAX_MS, History, IfExists, Limits, NewJob, Rate, Settings, SettingsChange,
    SqsSettings, Standing, StoredSchedule,
};
use crate::redis::bytes::{Bytes, put_big_endian, put_length_prefix};
use crate::redis::reply::Read;

const IF_EXISTS: [IfExists; 4] =
    [IfExists::Keep, IfExists::Refuse, IfExists::Replace, IfExists::Again];

pub(super) const STANDINGS: [Standing; 3] = [Standing::Outside, Standing::Joined, Standing::Begun];

/// Appends an optional number, encoded as its value plus 1, or as 0 for `None`.
fn put_option(into: &mut Vec<u8>, number: Option<u64>) {
    put_big_endian(into, 6, number.map_or(0, |number| number.saturating_add(1)));
}

fn read_option(bytes: &mut Bytes<'_>) -> Read<Option<u64>> {
    Ok(bytes.read_u64(6)?.checked_sub(1))
}

fn put_bytes(into: &mut Vec<u8>, width: usize, bytes: &[u8]) {
    put_length_prefix(into, width, bytes.len());
    into.extend(bytes);
}

pub(super) fn name_bytes(name: Option<&Name>) -> &[u8] {
    name.map_or(&[], |name| name.as_str().as_bytes())
}

/// Parses a name, or returns `None` if `text` is empty.
pub(super) fn parse_optional_name(text: &str) -> Read<Option<Name>> {
    let parse = || Name::parse("name", text).map_err(|fault| fault.message);
    (!text.is_empty()).then(parse).transpose()
}

/// Returns whether a job needs no OPTIONS, and so takes the fast path through the script.
pub(super) fn is_plain(job: &NewJob) -> bool {
    job.is_plain()
        && job.delay_ms.max(job.ttl_ms) <= DELAY_MAX_MS
        && job.optional_fields_size() == 0
}

pub(super) fn encode_push_item(args: &mut Vec<Vec<u8>>, job: &NewJob) {
    let is_plain = is_plain(job);
    let added = (!is_plain).then(|| job.delivered_headers());
    let headers = added.as_ref().unwrap_or(&job.headers);
    let mut head = encode_job_header(job, headers);
    head.push(u8::from(job.default_attempts) + 2 * u8::from(job.default_backoff));
    if !is_plain {
        put_options(&mut head, job);
    }
    if job.optional_fields_size() > 0 {
        put_big_endian(&mut head, 8, job.generation);
        put_big_endian(&mut head, 6, job.redrive_ttl_ms);
        let standing = STANDINGS.iter().position(|one| Some(*one) == job.standing);
        put_length_prefix(&mut head, 1, standing.map_or(0, |at| at + 1));
        if job.retry_for_ms > 0 {
            put_big_endian(&mut head, 6, job.retry_for_ms);
        }
    }
    encode_job(args, head, job, headers);
}

fn put_options(head: &mut Vec<u8>, job: &NewJob) {
    put_length_prefix(head, 1, IF_EXISTS.iter().position(|one| *one == job.if_exists).unwrap_or(0));
    put_big_endian(head, 6, job.delay_ms);
    put_big_endian(head, 6, job.ttl_ms);
    put_option(head, job.at_ms);
    put_big_endian(head, 4, job.timeout_ms);
    put_option(head, job.retention_ms);
    put_bytes(head, 1, name_bytes(job.group.as_ref()));
    let fence = job.fence.as_ref();
    let fence = fence.map(|one| [&one.token.to_be_bytes(), name_bytes(one.name.as_ref())].concat());
    put_bytes(head, 2, &fence.unwrap_or_default());
    let history = job.history.as_deref();
    put_bytes(head, 4, &history.and_then(encode_marks).unwrap_or_default());
    let cause = history.and_then(|past| past.cause.as_ref()).map(|cause| format!("x{cause}"));
    put_bytes(head, 2, cause.unwrap_or_default().as_bytes());
}

/// Encodes the MARKS of a job's delivery history, or returns `None` if it was never delivered.
fn encode_marks(history: &History) -> Option<Vec<u8>> {
    let consumer = history.consumer.as_ref()?;
    let mut marks = history.attempts.to_be_bytes().to_vec();
    // Zero the field for the receipt that ended the last lease, because there is none.
    marks.extend([0; 9]);
    put_bytes(&mut marks, 1, consumer.as_str().as_bytes());
    put_length_prefix(&mut marks, 1, history.errors.len());
    history.errors.iter().for_each(|error| put_bytes(&mut marks, 2, error.as_bytes()));
    Some(marks)
}

/// Decodes a successor, which is added when the current job with its id ends.
pub(super) fn decode_successor(value: &[u8]) -> Read<NewJob> {
    let mut rest = Bytes(value);
    let mut head = rest.read_length_prefixed(4)?;
    let id = head.take(16)?;
    head.take(4)?;
    // A record begins with three numbers that the script adds, so fill them with zeros.
    let record = Record::read(id, [&[0; 18], head.take(23)?, rest.0].concat())?;
    let defaults = head.read_u64(1)?;
    head.take(1)?;
    let (delay_ms, ttl_ms) = (head.read_u64(6)?, head.read_u64(6)?);
    let (at_ms, timeout_ms) = (read_option(&mut head)?, head.read_u64(4)?);
    let (retention_ms, group) = (read_option(&mut head)?, parse_optional_name(&head.text(1)?)?);
    // Skip the fence, the marks and the cause, which do not apply to a successor.
    for width in [2, 4, 2] {
        head.read_length_prefixed(width)?;
    }
    // The optional fields are present only if one is set. They begin with the generation.
    let redrive_ttl_ms =
        if head.0.is_empty() { 0 } else { head.take(8).and_then(|_| head.read_u64(6))? };
    // Skip the standing.
    let retry_for_ms =
        if head.0.len() <= 1 { 0 } else { head.take(1).and_then(|_| head.read_u64(6))? };
    let Record { id, payload, priority, max_attempts, backoff, headers, .. } = record;
    Ok(NewJob {
        id,
        payload,
        priority,
        delay_ms,
        max_attempts,
        backoff,
        ttl_ms,
        headers,
        default_attempts: defaults & 1 > 0,
        default_backoff: defaults & 2 > 0,
        if_exists: IfExists::Again,
        at_ms,
        group,
        timeout_ms,
        retention_ms,
        redrive_ttl_ms,
        retry_for_ms,
        ..NewJob::default()
    })
}

pub(super) fn settings_bytes(settings: &Settings) -> Vec<u8> {
    let Settings { lease_ms, max_attempts, backoff, retention_ms, max_per_group, rate, sqs } =
        *settings;
    let mut bytes = Vec::new();
    put_option(&mut bytes, lease_ms);
    put_option(&mut bytes, max_attempts.map(u64::from));
    put_option(&mut bytes, backoff.map(|backoff| backoff.base_ms));
    put_big_endian(&mut bytes, 4, backoff.map_or(0, |backoff| backoff.max_ms));
    put_option(&mut bytes, retention_ms);
    put_big_endian(&mut bytes, 4, max_per_group.into());
    for number in [sqs.delay_s, sqs.wait_s, sqs.ttl_s, sqs.message_bytes] {
        put_big_endian(&mut bytes, 4, number.into());
    }
    put_big_endian(&mut bytes, 4, rate.map_or(0, |rate| rate.jobs.into()));
    put_big_endian(&mut bytes, 4, rate.map_or(0, |rate| rate.per_ms));
    bytes
}

/// Encodes a settings update as seven script arguments.
///
/// The first four are the limits, their mask, the settings, and their mask. A mask has one letter
/// per byte: `y` if the update sets it, `n` if not, and `?` for a burst derived from the rate.
///
/// The fifth is whether the queue must store settings, followed by `!` if the update applies only
/// to a queue that has none yet. The sixth is the warning threshold: empty to keep it, or `-` to
/// remove it. The seventh is whether dead letters may be deleted: `y`, `n`, or empty to keep that.
pub(super) fn encode_settings_change(change: &SettingsChange) -> [Vec<u8>; 7] {
    let threshold = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
    let part = |width, is_given| vec![if is_given { b'y' } else { b'n' }; width];
    let follows = change.burst.is_none() && change.rate.is_some();
    let of_limits = [
        part(8, change.max_jobs.is_some()),
        part(1, change.overflow.is_some()),
        part(4, change.max_in_flight.is_some()),
        part(4, change.rate.is_some()),
        if follows { vec![b'?'; 4] } else { part(4, change.burst.is_some()) },
        part(8, change.dedup_ms.is_some()),
    ];
    let of_settings = [
        part(6, change.lease_ms.is_some()),
        part(6, change.max_attempts.is_some()),
        part(10, change.backoff.is_some()),
        part(6, change.retention_ms.is_some()),
        part(4, change.max_per_group.is_some()),
        part(4, change.sqs_delay_s.is_some()),
        part(4, change.sqs_wait_s.is_some()),
        part(4, change.sqs_ttl_s.is_some()),
        part(4, change.sqs_message_bytes.is_some()),
        part(8, change.rate.is_some()),
    ];
    let limits = change.limits(&Limits::default());
    let settings = change.settings(None);
    [
        limits_bytes(&limits),
        of_limits.concat(),
        settings_bytes(&settings.unwrap_or_default()),
        of_settings.concat(),
        [part(1, settings.is_some()), vec![b'!'; change.only_if_new.into()]].concat(),
        change.warn_after_ms.map_or_default(threshold).into(),
        change.deletes_dead_letters.map_or_default(|deletes| part(1, deletes)),
    ]
}

pub(super) fn decode_settings(value: &[u8]) -> Read<Settings> {
    let mut bytes = Bytes(value);
    let (lease_ms, attempts) = (read_option(&mut bytes)?, read_option(&mut bytes)?);
    let base_ms = read_option(&mut bytes)?;
    let max_ms = bytes.read_u64(4)?;
    Ok(Settings {
        lease_ms,
        max_attempts: attempts.map(|count| u32::try_from(count).unwrap_or(u32::MAX)),
        backoff: base_ms.map(|base_ms| Backoff { base_ms, max_ms }),
        retention_ms: read_option(&mut bytes)?,
        max_per_group: bytes.read_integer(4)?,
        sqs: SqsSettings {
            delay_s: bytes.read_integer(4)?,
            wait_s: bytes.read_integer(4)?,
            ttl_s: bytes.read_integer(4)?,
            message_bytes: bytes.read_integer(4)?,
        },
        rate: Some(Rate { jobs: bytes.read_integer(4)?, per_ms: bytes.read_u64(4)? })
            .filter(|rate| rate.jobs > 0),
    })
}

pub(super) fn schedule_bytes(schedule: &StoredSchedule) -> Vec<u8> {
    let mut bytes = schedule.stamp.to_be_bytes().to_vec();
    put_option(&mut bytes, schedule.next_ms);
    bytes.extend(&schedule.definition);
    bytes
}

pub(super) fn decode_schedule(value: &[u8]) -> Read<StoredSchedule> {
    let mut bytes = Bytes(value);
    let stamp = bytes.read_u64(8)?;
    let next_ms = read_option(&mut bytes)?;
    Ok(StoredSchedule { stamp, next_ms, definition: bytes.0.to_vec() })
}
