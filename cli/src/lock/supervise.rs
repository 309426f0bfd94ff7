//! Supervises the command of `lock run` while its lease is renewed.

use std::process::ExitStatus;
use std::time::Duration;

use dsync_core::Code;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::child::{self, Child, LeftoverPolicy};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::signals::{ENDING, Signals, exit_code_for_signal};

use super::Ctx;
use super::args::Run;
use super::lease::deadline;
use super::lease::renewer::{LeaseRenewer, LeaseState, MAX_HOLD_IS_OVER};
use super::lease::take::Acquired;

/// Time between two checks of the clock, which continues while the machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for tokio to deliver a signal that the process has already received.
const SIGNAL_LAG: Duration = Duration::from_millis(1);

/// Waits for the command and its leftovers, passes on signals, and makes sure that all end before
/// the lease expires.
pub(super) async fn supervise(
    ctx: &Ctx,
    held: &Acquired,
    mut child: Child,
    args: &Run,
    signals: &mut Signals,
) -> Result<Exit> {
    let grace = deadline::grace_period(held.lease, args.grace);
    let mut renewer =
        LeaseRenewer::start(ctx.client(), ctx.net(), held.session, held.lease, &held.grants);
    // The error to exit with, once the command is being stopped because of its lock.
    let mut loss = None;
    // The signal that has cut off the leftovers, so that the command's success no longer counts.
    let mut interruption = None;
    loop {
        let now = ctx.net().boot_time();
        let state = renewer.state().with_max_hold(held, grace, now);
        let schedule = deadline::schedule(&state, grace);
        child.set_deadline(schedule.deadline);
        if state.lost.is_some() {
            child.mark_lease_lost();
        }
        if now >= schedule.stop_at && !child.is_stopping() {
            child.stop(grace);
            loss = Some(if now < schedule.deadline {
                ctx.out.note_in_background(format!(
                    "{}; stopping the command (TERM)",
                    loss_reason(&state)
                ));
                lock_lost_error(&state)
            } else {
                lost_while_suspended_error(&state, args)
            });
        }
        let until_stop = schedule.stop_at.checked_sub(now).unwrap_or(POLL_INTERVAL);
        tokio::select! {
            status = child.wait() => {
                let status = status?;
                let expiry = || child.has_expired().then(|| lost_while_suspended_error(&state, args));
                // Report a failure on stderr, because stdout is reserved for the command's output.
                match loss.take().or_else(expiry).map(Failure::on_stderr) {
                    Some(loss) if child.is_signal_permission_denied() => {
                        return Err(loss.hint(
                            "the command kept running without the lock: dsctl has no permission to stop it",
                        ));
                    }
                    Some(loss) => return Err(loss),
                    None if must_wait_for_leftovers(&mut child, status, args, grace, signals).await => {}
                    None => {
                        let interrupted = interruption.filter(|_| status.success()).map(exit_code_for_signal);
                        return Ok(interrupted.unwrap_or_else(|| child::exit_code_for_status(status)));
                    }
                }
            }
            signal = signals.next() => {
                let is_reload = signal == Signal::HUP && signals.is_hup_a_reload;
                if child.is_awaiting_leftovers() && ENDING.contains(&signal) && !is_reload {
                    interruption = Some(signal);
                    child.stop(grace);
                }
                // SIGALRM marks a time limit. Many programs ignore it, so kill the command.
                if signal == Signal::ALARM { child.kill() } else { child.forward_signal(signal) }
            }
            () = renewer.changed() => {}
            () = sleep(until_stop.min(POLL_INTERVAL)) => {}
        }
    }
}

/// Begins to stop or await the processes that outlive the command, and returns whether the locks
/// must be kept for them. A script exits immediately on a signal, but its workers may need more time.
async fn must_wait_for_leftovers(
    child: &mut Child,
    status: ExitStatus,
    args: &Run,
    grace: Duration,
    signals: &mut Signals,
) -> bool {
    if child.is_stopping() || child.is_awaiting_leftovers() {
        return false;
    }
    // systemd may signal dsctl and the command together, and the exit may be noticed first.
    if let Ok(signal) = timeout(SIGNAL_LAG, signals.next_ending()).await {
        child.forward_signal(signal);
    }
    if child.was_signaled_to_stop(status) {
        child.stop(grace);
        return true;
    }
    let policy = if args.stop_leftovers {
        LeftoverPolicy::StopWithDaemons
    } else if args.again {
        // A sidecar that outlives the leader would keep every standby waiting.
        LeftoverPolicy::Stop
    } else {
        LeftoverPolicy::Await
    };
    child.await_leftovers(status, policy, grace)
}

fn loss_reason(lease_state: &LeaseState) -> String {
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

fn lock_lost_error(lease_state: &LeaseState) -> Failure {
    if lease_state.revoked.is_some() {
        return Failure::new(Code::Wounded, loss_reason(lease_state))
            .hint("the command was stopped before the older request was granted; run it again");
    }
    let hint = if lease_state.lost.is_some() {
        "the command was stopped within half a second; the lock is granted again LOCK_DELAY_MS \
         after the loss"
    } else {
        "the command was stopped before anyone else could get the lock"
    };
    Failure::new(Code::SessionExpired, format!("the lock was lost: {}", loss_reason(lease_state)))
        .hint(hint)
        .with_error_name("lock_lost")
        .with_exit_code(Exit::LockLost)
}

/// Returns the error for a lease that ended before `dsctl` could ask the command to stop.
fn lost_while_suspended_error(lease_state: &LeaseState, args: &Run) -> Failure {
    lock_lost_error(lease_state).hint(if args.foreground {
        "dsctl was suspended beyond the end of the lease: the command may have kept running \
         while another client held the lock"
    } else {
        "dsctl was suspended beyond the end of the lease, so the command was killed without a grace period"
    })
}
