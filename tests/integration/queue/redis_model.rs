//! Differential test: the queue's Redis scripts and its state machine must give the same replies to
//! random commands.

use std::collections::BTreeMap;

use dsync_core::queue::redis::{COMMANDS, READS};
use dsync_core::queue::{
    Command, DEFAULT_ATTEMPTS, Outcome, Overflow, POP_MEMORY_MS, Pushed, ScheduleFilter, Settled,
};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::differential::STATES;
use dsync_harness::queue::{Differential, Random, Scripts};

/// Default number of histories. `DSYNC_QUEUE_SEEDS` overrides it.
const SEEDS: u64 = 240;
/// Number of calls in each history.
const CALLS: usize = 150;
/// The time at which histories start, in milliseconds since the Unix epoch.
const BEGIN_MS: u64 = 1_700_000_000_000;

/// How often each kind of outcome occurred.
type OutcomeCounts = BTreeMap<String, u64>;

/// The parameters of one history.
#[derive(Debug, Clone, Copy)]
struct Setup {
    seed: u64,
    /// Whether to limit each call to one command, and each pop to one job.
    smallest: bool,
    /// Whether to include the commands with job options.
    options: bool,
    /// Whether most jobs have the default attempts, and most leases expire.
    crashes: bool,
}

fn default_setup(seed: u64) -> Setup {
    Setup { seed, smallest: false, options: false, crashes: false }
}

/// Runs one history. If Redis and the state machine disagree, returns the difference and the
/// commands that led up to it.
fn run_history(
    setup: Setup,
    scripts: &mut Scripts,
    seen: &mut OutcomeCounts,
) -> Result<(), String> {
    let Setup { seed, .. } = setup;
    let mut random = Random::new(seed);
    let mut both = Differential::new(&format!("queue-{seed}"), BEGIN_MS + seed, scripts);
    let mut told: Vec<String> = Vec::new();
    for call in 0..CALLS {
        both.now += random.random_pause_ms();
        let mut commands = match (random.chance(5), setup.options) {
            (true, _) => Vec::new(),
            (false, true) if seed % 3 > 0 => random.latest_commands(both.now),
            (false, true) => random.commands_with_options(both.now),
            (false, false) => random.commands(),
        };
        if setup.crashes {
            commands = with_crashing_workers(commands, &mut random);
        }
        // End the call at a delete: Redis leaves stored pop replies to expire, and derives its
        // tokens from the time.
        let deletes = commands.iter().position(|command| *command == Command::Delete);
        commands.truncate(deletes.map_or(usize::MAX, |at| at + 1));
        if setup.smallest {
            commands = commands.into_iter().take(1).map(restrict_to_smallest_steps).collect();
        }
        let named = |mut command: Command| {
            if !random.chance(40) {
                return command;
            }
            // Use few request IDs, so that commands repeat under the same ID. A pop's own ID is
            // derived from it too.
            let name = random.below(3);
            if let Command::Pop { request, ack, .. } = &mut command {
                *request = (1_000 + name * 2 + u64::from(*ack)).into();
            }
            command.once(&both.queue, name.into())
        };
        let commands: Vec<Command> = commands.into_iter().map(named).collect();
        told.push(format!("{}: {commands:?}", both.now));
        let step = compare_call(call, &commands, &mut both, &mut random, seen);
        if let Err(why) = step {
            let from = told.len().saturating_sub(12);
            let last = told.get(from..).unwrap_or_default().join("\n");
            return Err(format!("seed {seed}, call {call}:\n{last}\n{why}"));
        }
        both.now += deletes.map_or(0, |_| POP_MEMORY_MS);
    }
    Ok(())
}

/// Gives most jobs the default attempts, and omits most commands that would end a series of
/// expired leases. Otherwise such a series would hardly ever become long.
fn with_crashing_workers(mut commands: Vec<Command>, random: &mut Random) -> Vec<Command> {
    commands.retain_mut(|command| {
        let Command::Push(push) = command else {
            return matches!(command, Command::Pop { .. }) || random.chance(25);
        };
        for job in &mut push.jobs {
            job.default_attempts = random.chance(80);
            (job.max_attempts, job.ttl_ms) = (DEFAULT_ATTEMPTS, 0);
            job.retry_for_ms = random.pick(&[0, 0, 0, 2_000]);
        }
        true
    });
    commands
}

fn compare_call(
    call: usize,
    commands: &[Command],
    both: &mut Differential<'_>,
    random: &mut Random,
    seen: &mut OutcomeCounts,
) -> Result<(), String> {
    let outcomes = both.run(commands)?;
    for (command, outcome) in commands.iter().zip(&outcomes) {
        count_outcome(command, outcome, seen);
        if let Outcome::Popped(popped) = outcome {
            random.receipts.extend(popped.jobs.iter().map(|job| job.receipt.clone()));
        }
    }
    if call % 10 == 9 {
        return both.compare_all();
    }
    let mut queries = both.statistics_queries();
    let state = STATES.get(usize::try_from(random.below(5)).unwrap()).copied().unwrap();
    let skip = u32::try_from(random.below(4)).unwrap();
    queries.push(both.page_query(state, skip, 1 + u32::try_from(random.below(5)).unwrap()));
    let id = random.id();
    queries.push(both.job_query(id.clone()));
    queries.extend(both.lookup_queries(id));
    let filter = match call % 3 {
        0 => ScheduleFilter::Named(random.schedule()),
        1 => ScheduleFilter::After(Some(random.schedule())),
        _ => ScheduleFilter::DueBy(both.now),
    };
    queries.push(both.schedules_query(filter));
    both.compare_queries(&queries)
}

/// Adds the kinds of result in `outcome` to the counts in `seen`.
fn count_outcome(command: &Command, outcome: &Outcome, seen: &mut OutcomeCounts) {
    let plain = format!("{:?}", command.plain());
    let plain = plain.split([' ', '{', '(']).next().unwrap_or_default();
    let ack = if let Command::Ack(ack) = command.plain() { Some(ack) } else { None };
    let plain = match ack {
        Some(ack) if ack.is_late => "late Ack",
        Some(ack) if ack.result.is_some() => "result Ack",
        _ => plain,
    };
    let once = if matches!(command, Command::Once { .. }) { "once " } else { "" };
    let name = format!("{once}{plain}");
    let kinds: Vec<String> = match outcome {
        Outcome::Pushed(list) => list
            .iter()
            .map(|one| match one {
                Pushed::Duplicate { state } => format!("duplicate {}", state.as_str()),
                Pushed::Created => "created".to_owned(),
                Pushed::Refused(_) => "refused".to_owned(),
                Pushed::Replaced => "replaced".to_owned(),
                Pushed::Follows => "follows".to_owned(),
                Pushed::StaleFence(_) => "stale fence".to_owned(),
            })
            .collect(),
        Outcome::Settled(list) => list
            .iter()
            .map(|one| match one {
                Settled::Done => "done".to_owned(),
                Settled::Dead => "dead".to_owned(),
                Settled::Stale => "stale".to_owned(),
            })
            .collect(),
        Outcome::Popped(popped) if popped.paused.is_some() => vec!["paused".to_owned()],
        Outcome::Popped(popped) if popped.jobs.is_empty() => vec!["none".to_owned()],
        Outcome::Popped(popped) => vec!["job".to_owned(); popped.jobs.len()],
        Outcome::Moved(0) => vec!["none".to_owned()],
        Outcome::Moved(_) => vec!["some".to_owned()],
        Outcome::Awaited { pushed, .. } => vec![format!("awaited {}", pushed.is_accepted())],
        Outcome::Set => vec!["set".to_owned()],
        Outcome::JobChanged { before, is_changed } => vec![format!("{before:?} {is_changed}")],
        Outcome::Swapped(is_swapped) => vec![is_swapped.to_string()],
        Outcome::Invalid(_) => vec!["invalid".to_owned()],
        Outcome::LimitReached(_) => vec!["limit reached".to_owned()],
    };
    for kind in kinds {
        *seen.entry(format!("{name} {kind}")).or_default() += 1;
    }
}

/// Kinds of outcome that the histories must produce. Otherwise the comparison would prove little.
const KINDS: [&str; 37] = [
    "once Push created",
    "once Pop job",
    "once Redrive some",
    "once Purge some",
    "Push created",
    "Push refused",
    "Push invalid",
    "Push duplicate ready",
    "Push duplicate delayed",
    "Push duplicate leased",
    "Push duplicate dead",
    "Push duplicate done",
    "Pop job",
    "Pop none",
    "Pop paused",
    "Ack done",
    "Ack stale",
    "Nack done",
    "Nack dead",
    "Nack stale",
    "Reject dead",
    "Reject stale",
    "Release done",
    "Release stale",
    "Extend done",
    "Extend stale",
    "Pause set",
    "Resume set",
    "Limit set",
    "Purge some",
    "Purge none",
    "Redrive some",
    "Redrive none",
    "Redrive invalid",
    "PurgeDead some",
    "PurgeDead none",
    "Release dead",
];

fn seeds() -> u64 {
    std::env::var("DSYNC_QUEUE_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(SEEDS)
}

/// Kinds of outcome that the histories with job options must produce.
const KINDS_WITH_OPTIONS: [&str; 29] = [
    "Push awaited true",
    "once Push awaited true",
    "Adjust set",
    "late Ack done",
    "late Ack stale",
    "Postpone done",
    "Abandon some",
    "Push created",
    "Push replaced",
    "Push follows",
    "Push stale fence",
    "Push refused",
    "Push duplicate done",
    "once Push replaced",
    "result Ack done",
    "result Ack stale",
    "Progress done",
    "Progress stale",
    "ChangeJob None false",
    "ChangeJob Some(Ready) true",
    "ChangeJob Some(Delayed) true",
    "ChangeJob Some(Leased) true",
    "ChangeJob Some(Leased) false",
    "ChangeJob Some(Dead) false",
    "ClearFence some",
    "Delete some",
    "Reject done",
    "SwapSchedule true",
    "SwapSchedule false",
];

/// Compares every `step`-th history with job options, and returns the outcomes that it has seen.
async fn compare_with_options(step: usize) -> OutcomeCounts {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let mut seen = OutcomeCounts::new();
    for seed in (0..seeds()).step_by(step) {
        let setup = Setup { options: true, ..default_setup(seed) };
        if let Err(why) = run_history(setup, &mut scripts, &mut seen) {
            panic!("{why}");
        }
    }
    seen
}

#[tokio::test]
async fn a_sample_of_random_commands_with_options_matches_the_state_machine() {
    assert!(compare_with_options(7).await.len() > KINDS_WITH_OPTIONS.len());
}

/// Restricts `command` so that it can run in the smallest possible steps.
fn restrict_to_smallest_steps(mut command: Command) -> Command {
    if let Command::Pop { max, .. } = &mut command {
        *max = 1;
    }
    if let Command::Limit { limits } = &mut command {
        // A push that would drop a job may be refused instead.
        limits.overflow = Overflow::Reject;
    }
    if let Command::Adjust(change) = &mut command {
        change.overflow = None;
    }
    command
}

/// Deliberate bugs to inject into the script: a description, the original text, and its
/// replacement. The numbers refer to the reliability plan.
const FAULTS: [(&str, &str, &str); 14] = [
    (
        "13: an ack ignores the token",
        "if value and not gone[id] and sub(value, 1, 8) == token8 then",
        "if value and not gone[id] then",
    ),
    (
        "14: the sweep ignores that a lease was extended",
        "add('lease', integer(now + ms), receipt)",
        "",
    ),
    ("15: a pop's second step does not happen", "  write('ZADD', L, 'lease')", ""),
    ("16: a delayed job becomes ready twice", "many('ZREM', Z, ended)", ""),
    ("what was asked for again is given back", "if byte(value, 9) == 0 then", "if false then"),
    ("a lease that ran out is not returned", "left = left - end_leases(left)", ""),
    ("a dead letter is there twice", "many('HDEL', B, ids)", ""),
    (
        "dead letters are trimmed",
        "many('ZADD', X, places)",
        "many('ZADD', X, places) call('ZREMRANGEBYRANK', X, 0, -3)",
    ),
    (
        "the window is ignored",
        "local done = #slices > 0 and need('window').done_of(ids) or {}",
        "local done = {}",
    ),
    ("a pop's repetition is not known", "if before and (unpackb", "if false and (unpackb"),
    (
        "an entry without a job counts",
        "if s.stale == 0 or #ids == 0 then return ids end",
        "if true then return ids end",
    ),
    (
        "a job that is due goes to the head",
        "if is_ready then enqueue('tail', priority,",
        "if is_ready then enqueue('head', priority,",
    ),
    ("a job's life goes on while it is leased", "if life > 0 then", "if false then"),
    ("the last attempt is not the last", "attempts >= most then", "attempts > most then"),
];

mod long {
    use super::*;

    #[tokio::test]
    async fn random_commands_get_the_same_replies_from_redis_and_the_state_machine() {
        let server = Redis::start(RedisPlan::default()).await;
        let mut scripts = Scripts::load(&server);
        let mut seen = OutcomeCounts::new();
        for seed in 0..seeds() {
            let setup = default_setup(seed);
            if let Err(why) = run_history(setup, &mut scripts, &mut seen) {
                panic!("{why}");
            }
        }
        println!("{seen:#?}");
        for kind in KINDS {
            let often = seen.get(kind).copied().unwrap_or(0);
            assert!(often >= 10, "{kind}: {often} times in {seen:#?}");
        }
    }

    #[tokio::test]
    async fn random_commands_with_options_match_the_state_machine() {
        let seen = compare_with_options(1).await;
        for kind in KINDS_WITH_OPTIONS {
            assert!(seen.contains_key(kind), "no {kind} in {seen:#?}");
        }
    }

    #[tokio::test]
    async fn random_commands_with_crashing_workers_match_the_state_machine() {
        let server = Redis::start(RedisPlan::default()).await;
        let first_difference = |script: &str| {
            redis::cmd("FLUSHDB").exec(&mut server.connection()).unwrap();
            let mut scripts = Scripts::load_from_sources(&server, script, READS);
            (0..seeds().div_ceil(12)).find_map(|seed| {
                let setup = Setup { crashes: true, options: seed % 3 > 0, ..default_setup(seed) };
                run_history(setup, &mut scripts, &mut OutcomeCounts::new()).err()
            })
        };
        if let Some(why) = first_difference(&COMMANDS) {
            panic!("{why}");
        }
        // The histories must reach each rule for the default attempts.
        for (line, instead) in [
            ("EXPIRED_LEASES_MAX = 5", "EXPIRED_LEASES_MAX = 6"),
            ("SUSPECT_FROM = 3", "SUSPECT_FROM = 4"),
            ("retry_until <= now + pause", "false"),
        ] {
            assert!(first_difference(&COMMANDS.replace(line, instead)).is_some(), "{line}");
        }
    }

    /// `tests/run --long losses` runs this module with more seeds.
    mod short_scans {
        use super::*;

        /// With minimal limits on the entries that a call may scan, the scripts need more calls but
        /// give the same replies.
        #[tokio::test]
        async fn however_few_entries_a_call_scans_the_replies_match_the_state_machine() {
            let server = Redis::start(RedisPlan::default()).await;
            let stale = "STALE_MAX = 2000\n";
            let looks = "LOOKS = 2000\n";
            assert!(COMMANDS.contains(stale) && READS.contains(looks));
            let commands = COMMANDS.replace(stale, "STALE_MAX = 1\n");
            let mut scripts = Scripts::load_from_sources(
                &server,
                &commands,
                &READS.replace(looks, "LOOKS = 2\n"),
            );
            let mut seen = OutcomeCounts::new();
            // The commands are generated as in the tests above. Only the size of the steps differs.
            for seed in 0..seeds().div_ceil(4) {
                let setup = Setup { smallest: true, options: seed % 2 == 1, ..default_setup(seed) };
                if let Err(why) = run_history(setup, &mut scripts, &mut seen) {
                    panic!("{why}");
                }
            }
            assert!(seen.get("Pop job").is_some_and(|often| *often > 100), "{seen:#?}");
        }
    }

    /// Verifies that the differential test detects each injected bug.
    #[tokio::test]
    async fn injected_script_bugs_are_detected() {
        let server = Redis::start(RedisPlan::default()).await;
        for (fault, line, instead) in FAULTS {
            assert_eq!(COMMANDS.matches(line).count(), 1, "{fault}: the script has no such line");
            redis::cmd("FLUSHDB").exec(&mut server.connection()).unwrap();
            let mut scripts =
                Scripts::load_from_sources(&server, &COMMANDS.replace(line, instead), READS);
            let caught = (0..seeds()).find(|seed| {
                run_history(default_setup(*seed), &mut scripts, &mut OutcomeCounts::new()).is_err()
            });
            println!("{fault}: seen by seed {caught:?}");
            assert!(caught.is_some(), "{fault}: not seen by {} seeds", seeds());
        }
    }
}
