//! Random commands since format 3: jobs with options, changes by id, settings and schedules.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Ack, Backoff, Command, Fence, History, IfExists, JobChange, JobId, JobResult, NewJob, Overflow,
    Push, Rate, ScheduleSwap, Settings, SettingsChange, SqsSettings, Standing, StoredSchedule,
    Trim,
};

use super::Random;

const YEAR_MS: u64 = 366 * 86_400_000;

fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a name")
}

impl Random {
    /// Returns the commands of one call, from formats up to 3. `now` is the wall-clock time.
    pub fn commands_with_options(&mut self, now: u64) -> Vec<Command> {
        let mut commands = self.commands();
        for command in &mut commands {
            if let Command::Push(Push { jobs, .. }) = command
                && self.chance(75)
            {
                let jobs = jobs.iter().map(|_| self.random_job_with_options(now)).collect();
                *command = Command::push(jobs);
            } else if let Command::Pop { lease_ms, .. } = command
                && self.chance(30)
            {
                *lease_ms = 0;
            } else if self.chance(30) {
                *command = self.format3_command(now);
            }
        }
        commands
    }

    /// Returns the commands of one call, from any format.
    pub fn latest_commands(&mut self, now: u64) -> Vec<Command> {
        let mut commands = self.commands_of_format4(now);
        commands
            .iter_mut()
            .filter(|_| self.chance(30))
            .for_each(Command::mark_push_from_running_job);
        if self.chance(5) {
            // Trim all errors at once, because the two stores would choose different jobs for a
            // partial trim.
            let trims = [Trim::Results { count: 1_000, keep: 0 }, Trim::Errors { count: 1_000 }];
            commands.push(Command::Trim(self.pick(&trims)));
        }
        commands
    }

    /// Returns the commands of one call, from formats up to 4.
    pub fn commands_of_format4(&mut self, now: u64) -> Vec<Command> {
        let mut commands = self.commands_with_options(now);
        for command in &mut commands {
            if self.chance(50) {
                *command = self.convert_to_format4(command.clone());
            }
        }
        commands
    }

    /// Returns the format 4 counterpart of a command, with random values for its new fields.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others stay as they are")]
    fn convert_to_format4(&mut self, command: Command) -> Command {
        match command {
            Command::Push(Push { jobs, .. }) => {
                let generation = if jobs.len() == 1 { self.pick(&[1, u64::MAX]) } else { 0 };
                let standings =
                    [None, Some(Standing::Outside), Some(Standing::Joined), Some(Standing::Begun)];
                let item = |job| {
                    let redrive_ttl_ms = self.pick(&[0, 700]);
                    let standing = self.pick(&standings);
                    NewJob { generation, redrive_ttl_ms, standing, ..job }
                };
                Command::push(jobs.into_iter().map(item).collect())
            }
            Command::Pop { request, max, ack, consumer, .. } if self.chance(30) => {
                Command::Pop { request, max, lease_ms: 150_000, ack, consumer }
            }
            Command::Release { receipts } => match receipts.first().map(|one| one.token % 3) {
                Some(0) => Command::release_with_reason(receipts, 0, "not here"),
                Some(1) => Command::release_with_reason(receipts, 600, "not yet"),
                _ => Command::release(receipts, 600),
            },
            Command::Ack(Ack { mut receipts, result: Some(_), .. }) => {
                Command::late_ack(receipts.remove(0))
            }
            Command::Progress { receipt, .. } => Command::late_ack(receipt),
            Command::GiveBack { request } => Command::abandon(request),
            Command::Pause { reason } => Command::Suspend(dsync_core::queue::Suspend {
                reason,
                by: Name::parse("owner", "ann").expect("a name"),
            }),
            Command::SwapSchedule(mut swap) => {
                swap.job = swap.job.map(|job| NewJob { redrive_ttl_ms: 900, ..job });
                Command::SwapSchedule(swap)
            }
            Command::Limit { .. } | Command::Configure { .. } => {
                Command::Adjust(Box::new(self.settings_change()))
            }
            other => other,
        }
    }

    fn settings_change(&mut self) -> SettingsChange {
        let all = self.settings();
        SettingsChange {
            creates: self.chance(20),
            max_jobs: self.maybe(25, |me| me.pick(&[0, 5])),
            overflow: self.maybe(25, |me| me.pick(&[Overflow::Reject, Overflow::DropOldest])),
            max_in_flight: self.maybe(25, |me| me.pick(&[0, 3])),
            rate: self.maybe(25, |me| (me.pick(&[0, 20, 50]), all.rate)),
            burst: self.maybe(25, |me| me.pick(&[0, 2, 3])),
            dedup_ms: self.maybe(25, |me| me.pick(&[500, 120_000])),
            lease_ms: self.maybe(25, |_| all.lease_ms),
            max_attempts: self.maybe(25, |_| all.max_attempts),
            backoff: self.maybe(25, |_| all.backoff),
            retention_ms: self.maybe(25, |_| all.retention_ms),
            max_per_group: self.maybe(50, |_| all.max_per_group),
            sqs_delay_s: self.maybe(25, |_| 5),
            sqs_wait_s: self.maybe(25, |_| 6),
            sqs_ttl_s: self.maybe(25, |_| 7),
            sqs_message_bytes: self.maybe(25, |_| 8),
            only_if_new: self.chance(20),
            warn_after_ms: all.lease_ms.map(|_| all.retention_ms),
            deletes_dead_letters: all.backoff.map(|_| all.max_per_group > 0),
        }
    }

    fn format3_command(&mut self, now: u64) -> Command {
        match self.below(100) {
            0..=17 => {
                let result = JobResult(self.pick(&["", "42", "é"]).into());
                Command::ack_with_result(self.random_receipt(), result)
            }
            18..=29 => Command::Progress {
                receipt: self.random_receipt(),
                text: self.pick(&["", "3/4"]).into(),
            },
            30..=71 => {
                let last = self.receipts.last().map(|receipt| receipt.id.clone());
                let id = last.filter(|_| self.chance(40)).unwrap_or_else(|| self.id());
                Command::ChangeJob { id, change: self.random_job_change(now) }
            }
            72..=82 => Command::Configure { settings: self.settings() },
            83..=86 => Command::ClearFence { name: self.fence_name() },
            87 => Command::Delete,
            _ => Command::SwapSchedule(Box::new(self.random_schedule_swap(now))),
        }
    }

    /// Returns a value from `make` with a probability of `percent` percent.
    fn maybe<T>(&mut self, percent: u32, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.chance(percent).then(|| make(self))
    }

    fn random_time_near(&mut self, now: u64) -> u64 {
        now - 1_000 + self.pick(&[0, 1_000, 1_001, 1_500, 3_000])
    }

    fn fence_name(&mut self) -> Option<Name> {
        self.pick(&[None, Some("lock é")]).map(name)
    }

    fn random_job_with_options(&mut self, now: u64) -> NewJob {
        let mut job = self.random_job();
        (job.default_attempts, job.default_backoff) = (self.chance(50), self.chance(50));
        if self.chance(20) {
            return job;
        }
        job.delay_ms = self.maybe(2, |_| YEAR_MS).unwrap_or(job.delay_ms);
        job.ttl_ms = self.maybe(5, |_| YEAR_MS).unwrap_or(job.ttl_ms);
        let fence = |me: &mut Self| Fence {
            name: me.fence_name(),
            token: me.pick(&[1, 2, 1 << 40, u64::MAX - 1, u64::MAX]),
        };
        let modes = [IfExists::Keep, IfExists::Refuse, IfExists::Replace, IfExists::Again];
        NewJob {
            if_exists: self.pick(&modes),
            at_ms: self.maybe(15, |me| me.random_time_near(now)),
            group: self.maybe(70, |me| name(me.pick(&["a", "a", "a", "ab", "größe"]))),
            timeout_ms: self.pick(&[0, 0, 1, 150, 2_000]),
            retention_ms: self.pick(&[None, None, Some(0), Some(400), Some(60_000)]),
            fence: self.maybe(10, fence),
            history: self.maybe(10, |me| Box::new(me.random_job_history())),
            ..job
        }
    }

    fn random_job_history(&mut self) -> History {
        History {
            consumer: self.maybe(60, |_| name("earlier")),
            attempts: self.pick(&[0, 1, 2]),
            errors: vec!["é".to_owned(); self.pick(&[0, 1, 5])],
            cause: self.maybe(30, |me| me.pick(&["", "rejected"]).to_owned()),
        }
    }

    fn random_job_change(&mut self, now: u64) -> JobChange {
        match self.below(5) {
            0 | 1 => JobChange::Cancel,
            2 | 3 => JobChange::Reschedule {
                delay_ms: self.pick(&[0, 0, 1, 600]),
                at_ms: self.maybe(25, |me| me.random_time_near(now)),
            },
            _ => JobChange::ForceRelease {
                reason: self.random_error_text(),
                token: self.maybe(30, |me| me.random_receipt().token),
            },
        }
    }

    fn settings(&mut self) -> Settings {
        Settings {
            lease_ms: self.pick(&[None, Some(100), Some(900)]),
            max_attempts: self.pick(&[None, Some(0), Some(2)]),
            backoff: self.maybe(50, |me| Backoff { base_ms: me.pick(&[0, 300]), max_ms: 900 }),
            retention_ms: self.pick(&[None, None, Some(0), Some(2_000)]),
            max_per_group: self.pick(&[0, 1, 1, 1, 2]),
            rate: self
                .maybe(15, |me| Rate { jobs: me.pick(&[1, 3]), per_ms: me.pick(&[7, 2_500]) }),
            sqs: SqsSettings { delay_s: 1, wait_s: 2, ttl_s: 3, message_bytes: 4 },
        }
    }

    /// Returns a random schedule name.
    pub fn schedule(&mut self) -> JobId {
        JobId::parse(self.pick(&["nightly", "größe"])).expect("a name")
    }

    fn random_schedule_swap(&mut self, now: u64) -> ScheduleSwap {
        let stored = |me: &mut Self| StoredSchedule {
            stamp: me.pick(&[1, u64::MAX]),
            next_ms: me.maybe(80, |me| me.random_time_near(now)),
            definition: me.pick(&["", "every day"]).into(),
        };
        ScheduleSwap {
            name: self.schedule(),
            expected: self.pick(&[None, Some(1), Some(u64::MAX)]),
            new: self.maybe(85, stored),
            job: self.maybe(60, |me| me.random_job_with_options(now)),
        }
    }
}
