//! `dsctl lock run`.

use std::process::ExitStatus;
use std::time::Duration;

use dsync::oneshot_acquire::{AcquireRequest, WAITING};
use dsync_core::Code;
use dsync_core::lock::{DAY_MS, GROUP_MAX, Grant, LockSpec};
use dsync_core::name::Name;
use rustix::process::Signal;
use tokio::time::timeout;

use crate::child::{self, Child, SpawnOptions};
use crate::ctx::random_id;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{human, ids};
use crate::settings::LOCK_IDS;
use crate::signals::{Signals, exit_of, interrupted};
use crate::verbs::Execute;

use super::args::Run;
use super::lease::deadline::{self, Phase};
use super::lease::renewer::{LeaseRenewer, LeaseState, MAX_HOLD_IS_OVER};
use super::lease::take::{AcquireOptions, Acquired, give_back, take};
use super::{BY_RUN, Ctx, hold, owner};

/// Time between TERM and KILL if the lock is certainly lost: less than the lock-delay.
const SHORT_GRACE: Duration = Duration::from_millis(500);
/// How long before an older request gets the lock the child process must be dead.
const REVOKED_MARGIN: Duration = Duration::from_millis(300);
/// Time between two checks of the clock, which continues while the machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for tokio to deliver a signal that the process has already received.
const SIGNAL_LAG: Duration = Duration::from_millis(1);
/// Minimum time for the release at the end.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the locks are requested again after a loss.
const AGAIN: Duration = Duration::from_secs(1);

impl Execute for Run {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// Holds locks while a command runs, and returns its exit code.
async fn run(args: Run, ctx: &Ctx) -> Result<Exit> {
    let mut signals = Signals::forwarded(args.foreground)?;
    if ctx.settings.request_id.is_some() {
        ctx.out.note("`lock run` does not use the request id: every invocation runs the command");
    }
    loop {
        let ended = once(&args, ctx, &mut signals).await;
        if signals.ended_by() == Some(Signal::ALARM) {
            return Ok(exit_of(Signal::ALARM));
        }
        let Err(failure) = &ended else { return ended };
        if let Some(code) = args.common.skip_exit_code.filter(|_| failure.busy) {
            ctx.out.detail(&failure.fault.message);
            return Ok(Exit::Child(code));
        }
        // HUP asks many programs to read their settings again; one that it ends is over anyway.
        let is_told_to_end = signals.ended_by().is_some_and(|signal| signal != Signal::HUP);
        let has_waited_enough = failure.busy && args.wait.is_some();
        if !args.again || !passes(failure) || is_told_to_end || has_waited_enough {
            return ended;
        }
        ctx.out.note_aside(format!("{}; waiting for the lock again", failure.fault.message));
        tokio::select! {
            signal = signals.next_ending() => return Err(interrupted(signal)),
            () = tokio::time::sleep(AGAIN) => ctx.renew_time(),
        }
    }
}

/// Whether a failure is a reason to try again with --again: a loss, a wait that is over, or a
/// cluster that does not answer.
fn passes(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::LockLost | Exit::Conflict | Exit::Timeout | Exit::Unavailable)
        || failure.fault.code == Code::Wounded
}

async fn once(args: &Run, ctx: &Ctx, signals: &mut Signals) -> Result<Exit> {
    let options = options(args, ctx)?;
    ctx.extend(options.ask.wait);
    let held = take(ctx, &options, signals).await.map_err(Failure::once_only)?;
    let began = ctx.net().boot_time();
    let opts = SpawnOptions {
        variables: &variables(&held, &options.ask),
        group: !args.foreground,
        deadline: Some(held.lease.deadline()),
        out: &ctx.out,
    };
    let result = match child::start(&args.command, &opts) {
        Ok(child) => supervise(ctx, &held, child, args, signals).await,
        Err(failure) => {
            give_back(ctx, held.session, CLEANUP_TIMEOUT, signals).await;
            return Err(failure);
        }
    };
    // If the cluster is briefly unavailable, the lock would otherwise stay held for the rest of its
    // lease.
    let patience = ctx.settings.timeout.max(CLEANUP_TIMEOUT).min(held.lease.ttl);
    let limit = if result.is_ok() { patience } else { CLEANUP_TIMEOUT / 4 };
    let ran = ctx.net().boot_time().saturating_sub(began);
    let rest = args.hold_at_least.and_then(|least| least.checked_sub(ran));
    // A command that was stopped for its maximum hold time has had its turn too.
    let has_run = result.is_ok() || held.hold_ends.is_some();
    let settled = match rest.filter(|rest| !rest.is_zero() && has_run) {
        Some(rest) => hold::leave(ctx, &held, rest, limit, signals).await,
        None => give_back(ctx, held.session, limit, signals).await,
    };
    if !settled && result.is_ok() {
        ctx.out.note("the release was not confirmed; the lease will expire");
    }
    result
}

/// The request for the locks.
fn options(args: &Run, ctx: &Ctx) -> Result<AcquireOptions> {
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
    let (note, max_hold) = args.grant.clone().checked(ctx)?;
    if args.hold_at_least.zip(max_hold).is_some_and(|(least, most)| least > most) {
        return Err(Failure::usage("--hold-at-least is longer than --max-hold"));
    }
    let ask = AcquireRequest {
        wants,
        owner: ctx.settings.owner(args.owner.as_ref())?,
        meta: BY_RUN.to_owned(),
        ttl: args.ttl,
        waiting: args.ttl.min(WAITING),
        wait,
        policy: args.policy.into(),
        line: owner::line(&ctx.settings.lock_ids, args.common.id.as_ref(), random_id()),
        self_renewing: true,
        note,
        max_hold,
    };
    // Never the id from --request-id, because two commands must not share a grant.
    Ok(AcquireOptions {
        ask,
        id: random_id(),
        once: true,
        skips: args.common.skip_exit_code.is_some(),
    })
}

/// The environment variables of the command. With several locks they have one line for each.
fn variables(held: &Acquired, ask: &AcquireRequest) -> Vec<(&'static str, String)> {
    let lines = |text: fn(&Grant) -> String| -> String {
        held.grants.iter().map(text).collect::<Vec<_>>().join("\n")
    };
    vec![
        ("DSYNC_LOCK_NAME", lines(|grant| grant.lock.to_string())),
        ("DSYNC_LOCK_TOKEN", lines(|grant| grant.token.0.to_string())),
        ("DSYNC_LOCK_MODE", lines(|grant| ids::mode(grant.mode))),
        ("DSYNC_LOCK_SESSION", held.session.0.to_string()),
        ("DSYNC_LOCK_OWNER", ask.owner.to_string()),
        ("DSYNC_LOCK_TTL_MS", human::millis(held.lease.ttl).to_string()),
        (LOCK_IDS, owner::text(&ask.line)),
    ]
}

/// The progress of stopping a child process that has lost its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChildEnd {
    /// The lock is held.
    No,
    /// TERM was sent, and KILL follows at this time.
    Asked(Duration),
    /// KILL was sent.
    Killed,
}

/// Waits for the command, passes on signals, and makes sure that it ends before the lease expires.
async fn supervise(
    ctx: &Ctx,
    held: &Acquired,
    mut child: Child,
    args: &Run,
    signals: &mut Signals,
) -> Result<Exit> {
    let grace = args.grace;
    let mut renewer =
        LeaseRenewer::start(ctx.client(), ctx.net(), held.session, held.lease, &held.grants);
    let (mut ending, mut slept) = (ChildEnd::No, false);
    loop {
        let now = ctx.net().boot_time();
        let lease_state = renewer.now().until(held, grace, now);
        let (next, pause) = step(ending, &lease_state, now, grace);
        if next != ending {
            act(ctx, &mut child, next, &lease_state);
            slept = (ending, next) == (ChildEnd::No, ChildEnd::Killed);
            ending = next;
        }
        tokio::select! {
            status = child.wait() => {
                let status = status?;
                if ending == ChildEnd::No {
                    if was_signaled_to_stop(&mut child, status, signals).await {
                        stop_leftovers_under_lock(ctx, &child, held, &renewer, grace).await;
                    } else if args.stop_leftovers {
                        child.send_term_to_leftover_processes().await;
                        stop_leftovers_under_lock(ctx, &child, held, &renewer, grace).await;
                    } else {
                        child.warn_about_leftover_processes(status, "lock").await;
                    }
                    return Ok(child::exit_of(status));
                }
                // Processes that the command started may have ignored TERM, or not received it.
                child.stop_leftover_processes(Duration::ZERO, || true).await;
                // Stdout belongs to the command.
                let lost = lost(&lease_state).on_stderr();
                return Err(if child.is_out_of_reach() {
                    lost.hint("the command kept running without the lock: dsctl has no permission to stop it")
                } else if slept {
                    lost.hint(
                        "dsctl was suspended beyond the end of the lease: the command may have kept running \
                         while another client held the lock",
                    )
                } else {
                    lost
                });
            }
            signal = signals.next() => {
                // SIGALRM marks a time limit. Many programs ignore it, so kill the command.
                if signal == Signal::ALARM { child.kill() } else { child.pass_on(signal) }
            }
            () = renewer.changed() => {}
            () = tokio::time::sleep(pause.min(POLL_INTERVAL)) => {}
        }
    }
}

/// Returns whether the command was told to stop or died of a signal. Checks for a pending signal
/// first, because systemd signals dsctl and the command together, and the command's exit may be
/// noticed earlier.
async fn was_signaled_to_stop(
    child: &mut Child,
    status: ExitStatus,
    signals: &mut Signals,
) -> bool {
    if let Ok(signal) = timeout(SIGNAL_LAG, signals.next_ending()).await {
        child.pass_on(signal);
    }
    child.was_signaled_to_stop(status)
}

/// Stops the command's leftover processes while the locks are still held. A script exits
/// immediately on a signal, but its workers may need more time.
async fn stop_leftovers_under_lock(
    ctx: &Ctx,
    child: &Child,
    held: &Acquired,
    renewer: &LeaseRenewer,
    grace: Option<Duration>,
) {
    let is_lost = || {
        let now = ctx.net().boot_time();
        let state = renewer.now().until(held, grace, now);
        state.lost.is_some() || state.revoked.is_some() || now >= state.lease.deadline()
    };
    child.stop_leftover_processes(deadline::grace(renewer.now().lease, grace), is_lost).await;
}

/// The next step at `now`, and when to check again. Pure.
fn step(
    ending: ChildEnd,
    lease_state: &LeaseState,
    now: Duration,
    grace: Option<Duration>,
) -> (ChildEnd, Duration) {
    let deadline = lease_state.lease.deadline();
    let grace = deadline::grace(lease_state.lease, grace);
    if ending == ChildEnd::No
        && lease_state.is_at_max_hold
        && lease_state.lost.is_none()
        && now < deadline
    {
        return (ChildEnd::Asked(deadline), deadline.saturating_sub(now));
    }
    if let (ChildEnd::No, None, Some(revoked)) = (ending, &lease_state.lost, &lease_state.revoked) {
        let until = revoked.until.saturating_sub(REVOKED_MARGIN).min(deadline);
        return (ChildEnd::Asked(until), until.saturating_sub(now));
    }
    match (ending, lease_state.lost.is_some(), deadline::phase(lease_state.lease, now, grace)) {
        // The deadline from the first TERM does not change: a later renewal does not bring back a
        // command that was told to stop.
        (ChildEnd::Asked(until), ..) if now >= until => (ChildEnd::Killed, POLL_INTERVAL),
        (ChildEnd::Asked(until), false, _) => (ending, until.saturating_sub(now)),
        (ChildEnd::Asked(until), true, _) => {
            let until = until.min(now + SHORT_GRACE);
            (ChildEnd::Asked(until), until.saturating_sub(now))
        }
        (ChildEnd::Killed, ..) | (ChildEnd::No, _, Phase::Kill) => {
            (ChildEnd::Killed, POLL_INTERVAL)
        }
        (ChildEnd::No, true, _) => {
            let until = deadline.min(now + SHORT_GRACE);
            (ChildEnd::Asked(until), until.saturating_sub(now))
        }
        (ChildEnd::No, false, Phase::Term(left)) => (ChildEnd::Asked(now + left), left),
        (ChildEnd::No, false, Phase::Run(left)) => (ChildEnd::No, left),
    }
}

/// Executes the step, and prints the reason.
fn act(ctx: &Ctx, child: &mut Child, next: ChildEnd, lease_state: &LeaseState) {
    match next {
        ChildEnd::No => {}
        ChildEnd::Asked(_) => {
            child.signal(Signal::TERM);
            ctx.out.note_aside(format!("{}; stopping the command (TERM)", why(lease_state)));
        }
        ChildEnd::Killed => {
            let is_taken = lease_state.lost.is_some() || lease_state.revoked.is_some();
            let is_taken = is_taken || lease_state.is_at_max_hold;
            let why = if is_taken { "the grace period has ended" } else { "the lease has expired" };
            ctx.out.note_aside(format!("{why}; killing the command"));
            child.kill();
        }
    }
}

fn why(lease_state: &LeaseState) -> String {
    match (&lease_state.revoked, &lease_state.lost, &lease_state.trouble) {
        (Some(revoked), ..) => {
            format!("{} goes to an older request from {}", revoked.lock, revoked.by)
        }
        (None, ..) if lease_state.is_at_max_hold => MAX_HOLD_IS_OVER.to_owned(),
        (None, Some(why), _) => why.clone(),
        (None, None, Some(trouble)) => format!("the lease could not be renewed: {trouble}"),
        (None, None, None) => "the lease could not be renewed in time".to_owned(),
    }
}

fn lost(lease_state: &LeaseState) -> Failure {
    if lease_state.revoked.is_some() {
        return Failure::new(Code::Wounded, why(lease_state))
            .hint("the command was stopped before the older request was granted; run it again");
    }
    let hint = if lease_state.lost.is_some() {
        "the command was stopped within half a second; the lock is granted again LOCK_DELAY_MS \
         after the loss"
    } else {
        "the command was stopped before anyone else could get the lock"
    };
    Failure::new(Code::SessionExpired, format!("the lock was lost: {}", why(lease_state)))
        .hint(hint)
        .named("lock_lost")
        .exit(Exit::LockLost)
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::Lease;

    use crate::lock::lease::renewer::Revoked;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn kept(confirmed: u64, lost: bool) -> LeaseState {
        let lease = Lease { confirmed: ms(confirmed), ttl: ms(15_000) };
        let lost = lost.then(|| "gone".to_owned());
        LeaseState { lease, lost, revoked: None, trouble: None, is_at_max_hold: false }
    }

    #[test]
    fn a_renewed_lease_lets_the_command_run() {
        assert_eq!(step(ChildEnd::No, &kept(0, false), ms(0), None), (ChildEnd::No, ms(9_650)));
        assert_eq!(
            step(ChildEnd::No, &kept(9_000, false), ms(9_000), None),
            (ChildEnd::No, ms(9_650))
        );
    }

    #[test]
    fn a_lease_that_runs_out_asks_and_then_kills() {
        let lease_state = kept(0, false);
        let (asked, left) = step(ChildEnd::No, &lease_state, ms(9_650), None);
        assert_eq!((asked, left), (ChildEnd::Asked(ms(14_650)), ms(5_000)));
        assert_eq!(step(asked, &lease_state, ms(14_649), None), (asked, ms(1)));
        assert_eq!(step(asked, &lease_state, ms(14_650), None).0, ChildEnd::Killed);
        assert_eq!(step(ChildEnd::Killed, &lease_state, ms(14_700), None).0, ChildEnd::Killed);
    }

    #[test]
    fn a_late_renewal_does_not_bring_a_command_back() {
        let asked = ChildEnd::Asked(ms(14_650));
        assert_eq!(step(asked, &kept(10_000, false), ms(10_100), None).0, asked);
    }

    #[test]
    fn a_lock_that_is_gone_leaves_half_a_second() {
        let (asked, left) = step(ChildEnd::No, &kept(0, true), ms(1_000), None);
        assert_eq!((asked, left), (ChildEnd::Asked(ms(1_500)), SHORT_GRACE));
        // Also when the longer grace was running already.
        let (asked, _) = step(ChildEnd::Asked(ms(14_650)), &kept(0, true), ms(10_000), None);
        assert_eq!(asked, ChildEnd::Asked(ms(10_500)));
        assert_eq!(step(asked, &kept(0, true), ms(10_600), None).0, ChildEnd::Killed);
    }

    #[test]
    fn a_revoked_lock_ends_the_command_before_the_older_request_has_it() {
        let name = |text| Name::parse("name", text).unwrap();
        let revoked = Revoked { lock: name("a"), by: name("old@x"), until: ms(3_000) };
        let lease_state = LeaseState { revoked: Some(revoked), ..kept(0, false) };
        let (asked, left) = step(ChildEnd::No, &lease_state, ms(1_000), None);
        assert_eq!((asked, left), (ChildEnd::Asked(ms(2_700)), ms(1_700)));
        assert_eq!(step(asked, &lease_state, ms(2_700), None).0, ChildEnd::Killed);
        let failure = lost(&lease_state);
        assert_eq!(failure.exit.number(), 81);
        assert_eq!(failure.fault.message, "a goes to an older request from old@x");
    }

    #[test]
    fn a_machine_that_slept_kills_at_once() {
        assert_eq!(step(ChildEnd::No, &kept(0, false), ms(60_000), None).0, ChildEnd::Killed);
    }

    /// The request that these arguments make.
    fn asked(words: &[&str]) -> Result<AcquireOptions> {
        use clap::Parser as _;
        let parsed = crate::args::Cli::try_parse_from(words).unwrap();
        let crate::args::Command::Lock(crate::lock::Verb::Run(args)) = parsed.command else {
            panic!("not lock run")
        };
        let way = crate::args::settings_scope::SettingsScope::Cluster;
        let settings = crate::settings::Settings::resolve(&parsed.global, &|_| None, way).unwrap();
        let out = crate::output::Output::new(settings.output, settings.style);
        options(&args, &Ctx::new(settings, out))
    }

    #[test]
    fn all_names_are_one_request_that_waits_a_day_unless_told_otherwise() {
        let one = asked(&["dsctl", "lock", "run", "b", "a", "--", "true"]).unwrap().ask;
        let names: Vec<_> = one.wants.iter().map(|want| want.lock.as_str()).collect();
        assert_eq!(names, ["b", "a"]);
        assert_eq!(one.wait, ms(DAY_MS));
        let two = asked(&["dsctl", "lock", "run", "a", "--no-wait", "--", "true"]).unwrap().ask;
        assert_eq!(two.wait, ms(0));
    }

    #[test]
    fn a_request_id_never_makes_two_commands_share_a_grant() {
        let words = ["dsctl", "lock", "run", "a", "--request-id", "ff", "--", "true"];
        assert_ne!(asked(&words).unwrap().id, 0xff);
    }

    #[test]
    fn a_name_given_twice_or_too_many_names_are_refused() {
        let twice = asked(&["dsctl", "lock", "run", "a", "b", "a", "--", "true"]).unwrap_err();
        assert_eq!((twice.exit, twice.fault.message.as_str()), (Exit::Usage, "a is named twice"));
        let many: Vec<_> = (0..65).map(|n| n.to_string()).collect();
        let words = ["dsctl", "lock", "run"]
            .into_iter()
            .chain(many.iter().map(String::as_str))
            .chain(["--", "true"]);
        assert_eq!(asked(&words.collect::<Vec<_>>()).unwrap_err().exit, Exit::Usage);
    }
}
