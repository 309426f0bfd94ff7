//! `dsctl lock run`.

use std::cell::Cell;
use std::time::Duration;

use dsync::oneshot_acquire::{AcquireRequest, WAITING};
use dsync_core::Code;
use dsync_core::lock::wait::Withdrawal;
use dsync_core::lock::{DAY_MS, GROUP_MAX, Grant, LockSpec};
use dsync_core::protocol::name::Name;
use rustix::process::Signal;

use crate::child::{self, SpawnOptions};
use crate::ctx::random_id;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{human, ids};
use crate::settings::{LOCK_IDS, LOCK_TOKEN};
use crate::signals::{Signals, exit_code_for_signal, interrupted_error};
use crate::verbs::Execute;

use super::args::Run;
use super::lease::take::{
    AcquireOptions, Acquired, acquire_locks, release_locks, withdraw_until_answered,
};
use super::supervise::supervise;
use super::{BY_HOLD, BY_RUN, Ctx, owner};

/// The base timeout for releasing the locks after the command.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the locks are requested again after a loss.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Execute for Run {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// Holds locks while a command runs, and returns its exit code.
async fn run(args: Run, ctx: &Ctx) -> Result<Exit> {
    child::check_stoppable(&args.command)?;
    let mut signals = Signals::listen_for_forwarding(args.foreground)?;
    if ctx.settings.request_id.is_some() {
        ctx.out.note("`lock run` does not use the request id: every invocation runs the command");
    }
    // A service manager sends HUP to the standby instances too, when it reloads the leader.
    signals.is_hup_a_reload = args.again && !child::has_terminal();
    loop {
        let options = acquire_options(&args, ctx)?;
        let ended = acquire_and_run(&args, &options, ctx, &mut signals).await;
        if signals.ended_by() == Some(Signal::ALARM) {
            return Ok(exit_code_for_signal(Signal::ALARM));
        }
        let Err(failure) = &ended else { return ended };
        if let Some(code) = args.common.skip_exit_code.filter(|_| failure.busy) {
            ctx.out.print_verbose(&failure.fault.message);
            return Ok(Exit::Child(code));
        }
        // HUP usually means "reload", so it does not prevent a retry. If it terminated the command,
        // there is no failure to retry anyway.
        let is_told_to_end = signals.ended_by().is_some_and(|signal| signal != Signal::HUP);
        let has_waited_enough = failure.busy && args.wait.is_some();
        if !args.again || !is_retried_with_again(failure) || is_told_to_end || has_waited_enough {
            return ended;
        }
        ctx.out
            .note_in_background(format!("{}; waiting for the lock again", failure.fault.message));
        tokio::select! {
            signal = signals.next_ending() => return Err(interrupted_error(signal)),
            () = prepare_next_attempt(ctx, options.unconfirmed.get()) => ctx.renew_time(),
        }
    }
}

/// Pauses, and withdraws what the last attempt has left in the cluster. A cluster that returns from
/// an outage would otherwise keep that session for a whole lease, and block all instances.
async fn prepare_next_attempt(ctx: &Ctx, unconfirmed: Option<Withdrawal>) {
    let withdrawal = async {
        if let Some(withdrawal) = unconfirmed {
            withdraw_until_answered(ctx, withdrawal, ctx.settings.timeout.max(CLEANUP_TIMEOUT))
                .await;
        }
    };
    tokio::join!(withdrawal, tokio::time::sleep(RETRY_DELAY));
}

/// Returns whether `--again` retries after this failure: a lost lock, an expired wait, or an
/// unavailable cluster.
fn is_retried_with_again(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::LockLost | Exit::Conflict | Exit::Timeout | Exit::Unavailable)
        || failure.fault.code == Code::Wounded
}

async fn acquire_and_run(
    args: &Run,
    options: &AcquireOptions,
    ctx: &Ctx,
    signals: &mut Signals,
) -> Result<Exit> {
    ctx.extend_deadline(options.ask.wait);
    let held = acquire_locks(ctx, options, signals).await.map_err(Failure::mark_unsafe_to_retry)?;
    let began = ctx.net().boot_time();
    let opts = SpawnOptions {
        variables: &child_environment(&held, &options.ask),
        group: !args.foreground,
        deadline: Some(held.lease.deadline()),
        out: &ctx.out,
    };
    let result = match child::start(&args.command, &opts) {
        Ok(child) => supervise(ctx, &held, child, args, signals).await,
        Err(failure) => {
            release_locks(ctx, held.session, CLEANUP_TIMEOUT, signals).await;
            return Err(failure);
        }
    };
    // If the cluster is briefly unavailable, the lock would otherwise stay held for the rest of its
    // lease.
    let patience = ctx.settings.timeout.max(CLEANUP_TIMEOUT).min(held.lease.ttl);
    let limit = if result.is_ok() { patience } else { CLEANUP_TIMEOUT / 4 };
    let ran = ctx.net().boot_time().saturating_sub(began);
    let rest = args.hold_at_least.and_then(|least| least.checked_sub(ran));
    // A command that was stopped at its maximum hold time also counts as having run.
    let has_run = result.is_ok() || held.hold_ends.is_some();
    let settled = match rest.filter(|rest| !rest.is_zero() && has_run) {
        Some(rest) => {
            ctx.renew_time();
            let closing = dsync::oneshot_acquire::close_later(ctx, held.session, rest, BY_HOLD);
            matches!(tokio::time::timeout(limit, closing).await, Ok(Ok(true)))
        }
        None => release_locks(ctx, held.session, limit, signals).await,
    };
    if !settled {
        options.unconfirmed.set(Some(Withdrawal::Close(held.session)));
        if result.is_ok() {
            ctx.out.note("the release was not confirmed; the lease will expire");
        }
    }
    result
}

/// Validates the arguments and builds the lock request.
fn acquire_options(args: &Run, ctx: &Ctx) -> Result<AcquireOptions> {
    let wants: Vec<LockSpec> = args
        .names
        .iter()
        .map(|lock| LockSpec { lock: lock.clone(), mode: args.share.mode() })
        .collect();
    if wants.len() > GROUP_MAX {
        return Err(Failure::usage(format!(
            "too many locks: {} were given, the limit is {GROUP_MAX}",
            wants.len()
        )));
    }
    let mut names: Vec<&Name> = args.names.iter().collect();
    names.sort();
    if let Some(twice) = names.iter().zip(names.iter().skip(1)).find(|(a, b)| a == b) {
        return Err(Failure::usage(format!("{} is named twice", twice.0)));
    }
    let wait = if args.no_wait {
        Duration::ZERO
    } else {
        args.wait.unwrap_or(Duration::from_millis(DAY_MS))
    };
    let (note, max_hold) = args.grant.clone().validate(ctx)?;
    if args.hold_at_least.zip(max_hold).is_some_and(|(least, most)| least > most) {
        return Err(Failure::usage("--hold-at-least is longer than --max-hold"));
    }
    let id = owner::named_id(ctx, args.common.id.as_ref(), args.owner.as_ref());
    let ask = AcquireRequest {
        wants,
        owner: ctx.settings.owner(args.owner.as_ref())?,
        meta: BY_RUN.to_owned(),
        ttl: args.ttl,
        waiting: args.ttl.min(WAITING),
        wait,
        policy: args.policy.into(),
        line: owner::owner_chain(&ctx.settings.lock_ids, id.unwrap_or_else(random_id)),
        self_renewing: true,
        note,
        max_hold,
    };
    // Never use the id from --request-id here, because two commands must not share a grant.
    Ok(AcquireOptions {
        ask,
        id: random_id(),
        once: true,
        skips: args.common.skip_exit_code.is_some(),
        unconfirmed: Cell::default(),
    })
}

/// Returns the environment variables for the command. With several locks, the name, token and mode
/// have one line per lock.
fn child_environment(held: &Acquired, ask: &AcquireRequest) -> Vec<(&'static str, String)> {
    let lines = |text: fn(&Grant) -> String| -> String {
        held.grants.iter().map(text).collect::<Vec<_>>().join("\n")
    };
    vec![
        ("DSYNC_LOCK_NAME", lines(|grant| grant.lock.to_string())),
        (LOCK_TOKEN, lines(|grant| grant.token.0.to_string())),
        ("DSYNC_LOCK_MODE", lines(|grant| ids::format_mode(grant.mode))),
        ("DSYNC_LOCK_SESSION", held.session.0.to_string()),
        ("DSYNC_LOCK_OWNER", ask.owner.to_string()),
        ("DSYNC_LOCK_TTL_MS", human::millis(held.lease.ttl).to_string()),
        (LOCK_IDS, owner::format_chain(&ask.line)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Parses a `lock run` command line, and returns its lock request.
    fn parse_request(words: &[&str]) -> Result<AcquireOptions> {
        use clap::Parser as _;
        let parsed = crate::args::Cli::try_parse_from(words).unwrap();
        let crate::args::Command::Lock(crate::lock::Verb::Run(args)) = parsed.command else {
            panic!("not lock run")
        };
        let way = crate::args::settings_scope::SettingsScope::Cluster;
        let settings = crate::settings::Settings::resolve(&parsed.global, &|_| None, way).unwrap();
        let out = crate::output::Output::new(settings.output, settings.style);
        acquire_options(&args, &Ctx::new(settings, out))
    }

    #[test]
    fn all_locks_form_one_request_that_waits_a_day_by_default() {
        let one = parse_request(&["dsctl", "lock", "run", "b", "a", "--", "true"]).unwrap().ask;
        let names: Vec<_> = one.wants.iter().map(|want| want.lock.as_str()).collect();
        assert_eq!(names, ["b", "a"]);
        assert_eq!(one.wait, ms(DAY_MS));
        let two =
            parse_request(&["dsctl", "lock", "run", "a", "--no-wait", "--", "true"]).unwrap().ask;
        assert_eq!(two.wait, ms(0));
    }

    #[test]
    fn a_request_id_never_makes_two_commands_share_a_grant() {
        let words = ["dsctl", "lock", "run", "a", "--request-id", "ff", "--", "true"];
        assert_ne!(parse_request(&words).unwrap().id, 0xff);
    }

    #[test]
    fn a_name_given_twice_or_too_many_names_are_refused() {
        let twice =
            parse_request(&["dsctl", "lock", "run", "a", "b", "a", "--", "true"]).unwrap_err();
        assert_eq!((twice.exit, twice.fault.message.as_str()), (Exit::Usage, "a is named twice"));
        let many: Vec<_> = (0..65).map(|n| n.to_string()).collect();
        let words = ["dsctl", "lock", "run"]
            .into_iter()
            .chain(many.iter().map(String::as_str))
            .chain(["--", "true"]);
        assert_eq!(parse_request(&words.collect::<Vec<_>>()).unwrap_err().exit, Exit::Usage);
    }
}
