//! Encodes a command in a log entry, for `#[serde(with)]`.
//!
//! A log is decoded before its format is known, so the first byte of a command tells its shape.
//! Formats 1 to 6 used the numbers below [`CURRENT`], which are converted when they are read.
//! Since format 7, a command is that number followed by a [`Command`].

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::submission::{BasicJob, Submission};
use crate::compat::record::Record;
use crate::protocol::name::Name;
use crate::queue::nested::deserialize_command;
use crate::queue::{
    Abandon, Ack, Command, JobChange, JobId, JobResult, Limits, NewJob, Postpone, Push, Receipt,
    ScheduleSwap, Settings, SettingsChange, StoredSchedule, Suspend, TraceContext, Trim,
};

/// The position of [`Logged::Current`].
const CURRENT: u32 = 32;

pub(crate) fn serialize<S: Serializer>(command: &Command, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_newtype_variant("Logged", CURRENT, "Current", command)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Command, D::Error> {
    Logged::deserialize(from).map(Command::from)
}

/// A command in a log. The position of a variant is its number, so this list must not change.
#[derive(Deserialize)]
enum Logged {
    Push(Vec<BasicJob>),
    Pop(u128, u32, u64, bool, Name),
    Ack(Vec<Receipt>),
    Nack(Vec<Receipt>, Option<u64>, String),
    Reject(Vec<Receipt>, String),
    Release(Vec<Receipt>),
    Extend(Vec<Receipt>, u64),
    Pause(String),
    Resume,
    Purge,
    Limit(Limits),
    Redrive(Vec<JobId>, u32),
    PurgeDead(Vec<JobId>, u32),
    GiveBack(u128),
    Delete,
    Once(u128, #[serde(deserialize_with = "deserialize_command")] Box<Self>),
    Submit(Vec<Submission>),
    Complete(Receipt, JobResult),
    Progress(Receipt, String),
    ChangeJob(JobId, JobChange),
    Configure(Settings),
    ClearFence(Option<Name>),
    SwapSchedule(Box<OldSwap>),
    SetClock(i64),
    Enqueue(OldPush),
    Finish(Ack),
    Adjust(Box<SettingsChange>),
    Postpone(Postpone),
    Abandon(Abandon),
    Fire(Fire),
    Suspend(Suspend),
    Trim(Trim),
    Current(Command),
}

/// A push of formats 4 to 6.
#[derive(Record)]
struct OldPush {
    jobs: Vec<NewJob>,
    is_basic: bool,
    #[record(tag = 1, since = 5)]
    is_follow_up: bool,
    #[record(tag = 2, since = 6)]
    trace: Option<Box<TraceContext>>,
}

/// A [`ScheduleSwap`] of formats 3 to 6.
#[derive(Serialize, Deserialize)]
struct OldSwap {
    name: JobId,
    expected: Option<u64>,
    new: Option<StoredSchedule>,
    job: Option<Submission>,
}

/// A swap with the one optional field that the job of a schedule could have.
#[derive(Record)]
struct Fire {
    swap: Box<OldSwap>,
    redrive_ttl_ms: u64,
}

impl OldSwap {
    fn into_command(self, redrive_ttl_ms: u64) -> Command {
        let Self { name, expected, new, job } = self;
        let job = job.map(|job| NewJob { redrive_ttl_ms, ..job.into() });
        Command::SwapSchedule(Box::new(ScheduleSwap { name, expected, new, job }))
    }
}

fn convert(jobs: Vec<impl Into<NewJob>>) -> Vec<NewJob> {
    jobs.into_iter().map(Into::into).collect()
}

impl From<Logged> for Command {
    fn from(logged: Logged) -> Self {
        match logged {
            Logged::Push(jobs) => {
                Self::Push(Push { jobs: convert(jobs), is_format1: true, ..Push::default() })
            }
            Logged::Pop(request, max, lease_ms, ack, consumer) => {
                Self::Pop { request, max, lease_ms, ack, consumer }
            }
            Logged::Ack(receipts) => Self::ack(receipts),
            Logged::Nack(receipts, delay_ms, error) => Self::Nack { receipts, delay_ms, error },
            Logged::Reject(receipts, error) => Self::Reject { receipts, error },
            Logged::Release(receipts) => Self::Release { receipts },
            Logged::Extend(receipts, lease_ms) => Self::Extend { receipts, lease_ms },
            Logged::Pause(reason) => Self::Pause { reason },
            Logged::Resume => Self::Resume,
            Logged::Purge => Self::Purge,
            Logged::Limit(limits) => Self::Limit { limits },
            Logged::Redrive(ids, max) => Self::Redrive { ids, max },
            Logged::PurgeDead(ids, max) => Self::PurgeDead { ids, max },
            Logged::GiveBack(request) => Self::GiveBack { request },
            Logged::Delete => Self::Delete,
            Logged::Once(key, command) => Self::Once { key, command: Box::new((*command).into()) },
            Logged::Submit(jobs) => Self::push(convert(jobs)),
            Logged::Complete(receipt, result) => Self::ack_with_result(receipt, result),
            Logged::Progress(receipt, text) => Self::Progress { receipt, text },
            Logged::ChangeJob(id, change) => Self::ChangeJob { id, change },
            Logged::Configure(settings) => Self::Configure { settings },
            Logged::ClearFence(name) => Self::ClearFence { name },
            Logged::SwapSchedule(swap) => swap.into_command(0),
            Logged::SetClock(offset_ms) => Self::SetClock { offset_ms },
            Logged::Enqueue(OldPush { jobs, is_basic, is_follow_up, trace }) => Self::Push(Push {
                jobs,
                is_follow_up,
                trace,
                is_format1: is_basic,
                ..Push::default()
            }),
            Logged::Finish(ack) => Self::Ack(ack),
            Logged::Adjust(change) => Self::Adjust(change),
            Logged::Postpone(postpone) => Self::Postpone(postpone),
            Logged::Abandon(abandon) => Self::Abandon(abandon),
            Logged::Fire(Fire { swap, redrive_ttl_ms }) => swap.into_command(redrive_ttl_ms),
            Logged::Suspend(suspend) => Self::Suspend(suspend),
            Logged::Trim(trim) => Self::Trim(trim),
            Logged::Current(command) => command,
        }
    }
}
