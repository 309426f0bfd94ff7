//! Encodes commands as arguments of the script.

use std::collections::BTreeSet;
use std::ops::Range;

use super::coalesce::{Kind, Run, group_into_runs};
use super::options::{
    encode_push_item, encode_settings_change, is_plain, name_bytes, schedule_bytes, settings_bytes,
};
use super::{names_key, partition, queue_key};
use crate::protocol::name::Name;
use crate::queue::by_id::force_release_message;
use crate::queue::retries::AttemptLimit;
use crate::queue::{
    Abandon, Ack, Command, JobChange, JobId, Limits, NewJob, Overflow, Postpone, Receipt,
    ScheduleSwap, Trim, truncate_error,
};
use crate::redis::Call;
use crate::redis::bytes::{put_big_endian, put_length_prefix};

/// How the script executes a command.
#[derive(Debug, Clone, Copy)]
pub(super) struct Operation {
    /// The operation's name in the script. `run` in `lua/main.lua` dispatches on it, for most
    /// single commands through the tables at the ends of `lua/set.lua` and `lua/options.lua`.
    letter: &'static str,
    /// Determines which commands can share a run with this one.
    pub(super) kind: Kind,
    /// Whether the command may take hundreds of calls.
    is_long: bool,
}

/// Returns the script operation for a command. [`encode_command`] adds its arguments. The letter
/// `K` is reserved for the keys of `Once` commands.
pub(super) fn operation(command: &Command) -> Operation {
    let batched = |letter, kind| Operation { letter, kind, is_long: false };
    let single = |letter| batched(letter, Kind::Single);
    match command {
        Command::Push(push) if push.is_restore => batched("I", Kind::Push),
        Command::Push(push) if push.is_follow_up => batched("Q", Kind::Push),
        Command::Push(_) => batched("P", Kind::Push),
        Command::Pop { .. } => batched("T", Kind::Pop),
        Command::Ack(Ack { is_late: true, .. }) => single("B"),
        Command::Ack(Ack { result: None, .. }) => batched("A", Kind::Ack),
        Command::Nack { .. }
        | Command::Reject { .. }
        | Command::Release { .. }
        | Command::Postpone(_)
        | Command::Extend { .. } => batched("S", Kind::Settle),
        Command::Pause { .. } | Command::Suspend(_) => single("Z"),
        Command::Resume => single("R"),
        Command::Purge => single("U"),
        Command::Delete => single("W"),
        Command::Limit { .. } => single("L"),
        Command::GiveBack { .. } | Command::Abandon(_) => single("G"),
        Command::Trim(_) => single("H"),
        Command::Adjust(_) => single("M"),
        Command::Ack(_) => single("C"),
        Command::Progress { .. } => single("O"),
        Command::ChangeJob { .. } => single("J"),
        Command::Configure { .. } => single("F"),
        Command::ClearFence { .. } => single("E"),
        Command::SwapSchedule(_) => single("Y"),
        Command::SetClock { .. } => single("N"),
        Command::Redrive { .. } => Operation { is_long: true, ..single("D") },
        Command::PurgeDead { .. } => Operation { is_long: true, ..single("X") },
        Command::Once { command, .. } => operation(command),
    }
}

/// Returns whether a command may take hundreds of calls, so that others should not wait behind it.
pub fn is_long(command: &Command) -> bool {
    operation(command).is_long
}

/// Encodes a call of [`COMMANDS`](super::COMMANDS) that executes commands in order, in one atomic
/// step.
///
/// Without commands, the call only processes expired leases and due jobs. Adjacent commands of the
/// same kind cost little more than one. Commands that [`check`](crate::queue::check) refuses are
/// left out.
///
/// # Time
/// Redis's clock is used; `now_ms` is for tests with their own clock.
///
/// # Limits
/// Redis does nothing else meanwhile, so a call may leave commands to [the next](super::Calls).
pub fn encode(queue: &Name, commands: &[Command], now_ms: Option<u64>) -> Call {
    encode_call(queue, commands, None, now_ms, None, None)
}

/// Encodes commands as one call. If the commands continue an earlier call, `resumed` is
/// the number of jobs in the first command that already have an outcome.
pub(super) fn encode_call(
    queue: &Name,
    commands: &[Command],
    resumed: Option<usize>,
    now_ms: Option<u64>,
    deadline_ms: Option<u64>,
    expires_ms: Option<u64>,
) -> Call {
    let runs = group_into_runs(commands);
    // When Redis is full, it refuses only the commands that add jobs or schedules.
    let adds =
        |one: &Command| Kind::of(one) == Kind::Push || matches!(one, Command::SwapSchedule(_));
    let brings = if commands.iter().any(adds) { "P" } else { "" };
    let resumed = resumed.map_or_default(|jobs| jobs.to_string());
    let mut how = format!("{brings}{resumed}").into_bytes();
    for letter in commands.iter().filter_map(|command| script_part_letter(command.plain())) {
        if !how.contains(&letter) {
            how.push(letter);
        }
    }
    if let Some(deadline_ms) = deadline_ms {
        how.extend(format!("<{deadline_ms}").into_bytes());
    }
    if let Some(expires_ms) = expires_ms {
        how.extend(format!("!{expires_ms}").into_bytes());
    }
    let mut args = vec![optional_number(now_ms), queue.as_str().as_bytes().to_vec(), how];
    for run in &runs {
        encode_run(&mut args, commands, run);
    }
    Call { keys: vec![queue_key(queue), names_key(partition(queue))], args }
}

/// Returns the letter that tells the script in advance which of its optional parts this command
/// needs.
fn script_part_letter(command: &Command) -> Option<u8> {
    let has_options = matches!(command, Command::Push(push) if !push.jobs.iter().all(is_plain));
    match Kind::of(command) {
        Kind::Pop => Some(b't'),
        Kind::Settle => Some(b's'),
        Kind::Single => Some(b'x'),
        Kind::Push | Kind::Ack => has_options.then_some(b'x'),
    }
}

/// Encodes a number in decimal, or `None` as an empty argument.
pub(super) fn optional_number(value: Option<u64>) -> Vec<u8> {
    value.map_or_default(encode_decimal)
}

pub(super) fn encode_decimal<T: TryInto<u64>>(value: T) -> Vec<u8> {
    value.try_into().unwrap_or(u64::MAX).to_string().into_bytes()
}

fn encode_run(args: &mut Vec<Vec<u8>>, commands: &[Command], run: &Run) {
    let of_run = || run.places.iter().filter_map(|place| commands.get(*place));
    if run.once {
        let keys = of_run().flat_map(key_bytes).collect();
        args.extend(["K".into(), encode_decimal(run.extension_ms), keys, Vec::new()]);
    }
    let head = args.len() + 1;
    args.extend(of_run().next().map(|command| operation(command).letter.into()));
    if run.kind != Kind::Single {
        // Reserve an argument for the number of items, which is filled in below.
        args.push(Vec::new());
    }
    let items: usize = of_run().map(|command| encode_command(args, command)).sum();
    if run.kind != Kind::Single
        && let Some(count) = args.get_mut(head)
    {
        *count = encode_decimal(items);
    }
    // Tell the script how many arguments to skip if it finds a cached reply for this run.
    let length = args.len() + 1 - head;
    if run.once
        && let Some(passed) = head.checked_sub(2).and_then(|at| args.get_mut(at))
    {
        *passed = encode_decimal(length);
    }
}

/// Encodes the key of a `Once` command, followed by its number of items.
fn key_bytes(command: &Command) -> Vec<u8> {
    let Command::Once { key, command } = command else {
        return Vec::new();
    };
    let mut bytes = key.to_be_bytes().to_vec();
    put_length_prefix(&mut bytes, 4, command.items());
    bytes
}

/// Encodes the arguments of one command. Returns its number of items in the run.
fn encode_command(args: &mut Vec<Vec<u8>>, command: &Command) -> usize {
    match command {
        Command::Push(push) => {
            for job in &push.jobs {
                encode_push_item(args, job);
            }
            return push.jobs.len();
        }
        Command::Ack(Ack { receipts, result, .. }) => {
            if let Some(result) = result {
                args.extend([result.0.clone(), encode_decimal(1)]);
            }
            args.extend(receipts.iter().map(receipt_bytes));
            return receipts.len();
        }
        Command::Progress { receipt, text } => {
            args.extend([receipt_bytes(receipt), text.as_str().into()]);
        }
        Command::ChangeJob { id, change } => encode_change(args, id, change),
        Command::Configure { settings } => args.push(settings_bytes(settings)),
        Command::ClearFence { name } => args.push(name_bytes(name.as_ref()).into()),
        Command::Trim(trim @ Trim::Results { keep, .. }) => {
            args.extend([encode_decimal(trim.batch_size()), encode_decimal(*keep)]);
        }
        Command::Trim(trim @ Trim::Errors { .. }) => {
            args.extend([encode_decimal(trim.batch_size()), Vec::new()]);
        }
        Command::Trim(trim @ Trim::DeadLetters { .. }) => {
            args.extend([encode_decimal(trim.batch_size()), b"dead".to_vec()]);
        }
        Command::Adjust(change) => args.extend(encode_settings_change(change)),
        Command::SwapSchedule(swap) => encode_swap(args, swap),
        Command::Pop { request, max, lease_ms, ack, consumer } => {
            let mut wish = Vec::with_capacity(13);
            put_big_endian(&mut wish, 4, u64::from(*max));
            put_big_endian(&mut wish, 8, *lease_ms);
            put_big_endian(&mut wish, 1, u64::from(*ack));
            args.extend([request_bytes(*request), wish, consumer.as_str().into()]);
        }
        Command::Nack { receipts, delay_ms, error } => {
            encode_settle(args, "n", *delay_ms, error, receipts);
        }
        Command::Reject { receipts, error } => encode_settle(args, "j", None, error, receipts),
        Command::Release { receipts } => encode_settle(args, "r", None, "", receipts),
        Command::Postpone(Postpone { receipts, delay_ms, note }) => {
            encode_settle(args, "r", Some(*delay_ms), note, receipts);
        }
        Command::Extend { receipts, lease_ms } => {
            encode_settle(args, "e", Some(*lease_ms), "", receipts);
        }
        Command::Pause { reason } => args.extend([reason.as_str().into(), Vec::new()]),
        Command::Suspend(pause) => args.extend([&pause.reason, pause.by.as_str()].map(Vec::from)),
        Command::Resume | Command::Purge | Command::Delete | Command::SetClock { .. } => {}
        Command::Limit { limits } => args.push(limits_bytes(limits)),
        Command::Redrive { ids, max } | Command::PurgeDead { ids, max } => {
            args.extend([encode_decimal(*max), encode_decimal(ids.len())]);
            args.extend(ids.iter().map(id_bytes));
        }
        Command::GiveBack { request } => args.extend([request_bytes(*request), Vec::new()]),
        Command::Abandon(Abandon { request }) => args.extend([request_bytes(*request), "*".into()]),
        Command::Once { command, .. } => return encode_command(args, command),
    }
    1
}

fn encode_change(args: &mut Vec<Vec<u8>>, id: &JobId, change: &JobChange) {
    let (kind, one, other) = match change {
        JobChange::Cancel => ("c", Vec::new(), Vec::new()),
        JobChange::Reschedule { delay_ms, at_ms } => {
            ("s", encode_decimal(*delay_ms), optional_number(*at_ms))
        }
        JobChange::ForceRelease { reason, token } => {
            ("f", truncate_error(&force_release_message(reason)).into(), optional_u64_bytes(*token))
        }
    };
    args.extend([id_bytes(id), kind.into(), one, other]);
}

fn encode_swap(args: &mut Vec<Vec<u8>>, swap: &ScheduleSwap) {
    let ScheduleSwap { name, expected, new, job } = swap;
    let new = new.as_ref().map_or_default(schedule_bytes);
    args.extend([
        name.as_str().into(),
        optional_u64_bytes(*expected),
        new,
        encode_decimal(job.is_some()),
    ]);
    if let Some(one) = job {
        encode_push_item(args, one);
    }
}

fn optional_u64_bytes(number: Option<u64>) -> Vec<u8> {
    number.map_or_default(|number| number.to_be_bytes().to_vec())
}

/// Encodes the JOB header (see `lua/common.lua`) without its options.
pub(super) fn encode_job_header(job: &NewJob, headers: &[(String, String)]) -> Vec<u8> {
    let mut head = id_bytes(&job.id);
    put_big_endian(&mut head, 4, job.delay_ms);
    put_big_endian(&mut head, 1, u64::from(job.priority));
    put_length_prefix(&mut head, 4, job.payload.len());
    put_length_prefix(
        &mut head,
        2,
        headers.iter().map(|(name, value)| name.len() + value.len()).sum(),
    );
    put_big_endian(&mut head, 4, u64::from(AttemptLimit::of(job).0));
    put_big_endian(&mut head, 4, job.backoff.base_ms);
    put_big_endian(&mut head, 4, job.backoff.max_ms);
    put_big_endian(&mut head, 4, job.ttl_ms);
    head
}

pub(super) fn encode_job(
    args: &mut Vec<Vec<u8>>,
    head: Vec<u8>,
    job: &NewJob,
    given: &[(String, String)],
) {
    let mut headers = Vec::new();
    for text in given.iter().flat_map(|(name, value)| [name, value]) {
        put_length_prefix(&mut headers, 2, text.len());
        headers.extend(text.as_bytes());
    }
    // The 16 bytes are sufficient if the id is their hexadecimal form.
    let text = if job.id.random_bits().is_some() { "" } else { job.id.as_str() };
    let mut rest = Vec::with_capacity(3 + text.len() + headers.len() + job.payload.len());
    put_length_prefix(&mut rest, 1, text.len());
    rest.extend(text.as_bytes());
    put_length_prefix(&mut rest, 2, headers.len());
    rest.extend(headers);
    rest.extend(&job.payload);
    args.extend([head, rest]);
}

fn encode_settle(
    args: &mut Vec<Vec<u8>>,
    kind: &str,
    ms: Option<u64>,
    error: &str,
    receipts: &[Receipt],
) {
    args.extend([
        kind.into(),
        optional_number(ms),
        truncate_error(error).into(),
        encode_decimal(receipts.len()),
    ]);
    args.extend(receipts.iter().map(receipt_bytes));
}

pub(super) fn id_bytes(id: &JobId) -> Vec<u8> {
    id.bits().to_be_bytes().to_vec()
}

fn request_bytes(request: u128) -> Vec<u8> {
    format!("{request:032x}").into_bytes()
}

fn receipt_bytes(receipt: &Receipt) -> Vec<u8> {
    let mut bytes = receipt.token.to_be_bytes().to_vec();
    bytes.extend(receipt.id.bits().to_be_bytes());
    bytes
}

/// Encodes `limits` in the binary layout that the Lua script expects.
pub(super) fn limits_bytes(limits: &Limits) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_big_endian(&mut bytes, 8, limits.max_jobs);
    put_big_endian(&mut bytes, 1, u64::from(limits.overflow == Overflow::DropOldest));
    put_big_endian(&mut bytes, 4, u64::from(limits.max_in_flight));
    put_big_endian(&mut bytes, 4, u64::from(limits.rate_per_s));
    put_big_endian(&mut bytes, 4, u64::from(limits.burst));
    put_big_endian(&mut bytes, 8, limits.dedup_ms);
    bytes
}

// Commands that take several calls are sent in pieces.
impl Command {
    /// Returns the remainder of a command that moves dead letters: at most `max` more, without the
    /// first `through` ids, and with the next key. Returns `None` for other commands, or if no id
    /// remains.
    pub(super) fn remaining_command(&self, through: usize, max: u32) -> Option<Self> {
        if let Self::Once { key, command } = self {
            let command = Box::new(command.remaining_command(through, max)?);
            return Some(Self::Once { key: key.wrapping_add(1), command });
        }
        let (Self::Redrive { ids: all, .. } | Self::PurgeDead { ids: all, .. }) = self else {
            return None;
        };
        let gone: BTreeSet<&JobId> = all.iter().take(through).collect();
        let ids: Vec<JobId> = all.iter().filter(|id| !gone.contains(id)).cloned().collect();
        // An empty id list would select the oldest dead letters.
        if ids.is_empty() && !all.is_empty() {
            return None;
        }
        let redrives = matches!(self, Self::Redrive { .. });
        Some(if redrives { Self::Redrive { ids, max } } else { Self::PurgeDead { ids, max } })
    }

    /// Returns a copy of a [`Kind::Settle`] command with only the receipts in the range `some`.
    /// Returns `None` for other commands, or if the range is empty or out of bounds.
    #[must_use]
    #[doc(hidden)]
    pub fn part(&self, some: Range<usize>) -> Option<Self> {
        let left = |all: &[Receipt]| Some(all.get(some)?.to_vec()).filter(|l| !l.is_empty());
        Some(match self {
            Self::Nack { receipts, delay_ms, error } => {
                Self::Nack { receipts: left(receipts)?, delay_ms: *delay_ms, error: error.clone() }
            }
            Self::Reject { receipts, error } => {
                Self::Reject { receipts: left(receipts)?, error: error.clone() }
            }
            Self::Release { receipts } => Self::Release { receipts: left(receipts)? },
            Self::Postpone(Postpone { receipts, delay_ms, note }) => Self::Postpone(Postpone {
                receipts: left(receipts)?,
                delay_ms: *delay_ms,
                note: note.clone(),
            }),
            Self::Extend { receipts, lease_ms } => {
                Self::Extend { receipts: left(receipts)?, lease_ms: *lease_ms }
            }
            Self::Push(_)
            | Self::Pop { .. }
            | Self::Ack(_)
            | Self::Pause { .. }
            | Self::Suspend(_)
            | Self::Resume
            | Self::Purge
            | Self::Delete
            | Self::Limit { .. }
            | Self::Redrive { .. }
            | Self::PurgeDead { .. }
            | Self::GiveBack { .. }
            | Self::Once { .. }
            | Self::Progress { .. }
            | Self::ChangeJob { .. }
            | Self::Configure { .. }
            | Self::ClearFence { .. }
            | Self::SwapSchedule(_)
            | Self::Adjust(_)
            | Self::Abandon(_)
            | Self::Trim(_)
            | Self::SetClock { .. } => return None,
        })
    }
}
