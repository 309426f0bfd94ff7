//! Stops a command and all its processes, before another client gets the command's lock or job.
//!
//! Every process gets TERM once. KILL follows at the end of the grace period, or at the deadline of
//! the lease if that is earlier. The processes that outlive the command are called its leftovers.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::time::{sleep, timeout};

use super::Child;
use super::process_tree::{self, Process, descendants, groups_to_signal};
use super::system::boot_time;
use crate::error::Result;
use crate::output::human;

/// Time between TERM and KILL once another client may have the lock or job. It is shorter than the
/// default lock delay.
pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(500);
/// How long before the deadline `dsctl` sends KILL. It acts ahead of the guardian, which would kill
/// the command without telling the user.
const KILL_LEAD: Duration = Duration::from_millis(40);
/// How often to check whether the processes have exited.
pub(super) const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of processes listed by name in a message.
const LISTED_PROCESSES_MAX: usize = 3;
/// How long to wait for leftover processes before printing a notice on stderr.
pub(super) const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for killed processes to exit. The wait is bounded because a process may be
/// stuck in the kernel, or belong to another user.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the signal that terminated a command. Also recognises the shell convention of exiting
/// with 128 plus the signal number.
fn termination_signal(status: ExitStatus) -> Option<Signal> {
    let ending = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::KILL, Signal::PIPE, Signal::TERM];
    let crashes = [Signal::ILL, Signal::ABORT, Signal::BUS, Signal::FPE, Signal::SEGV];
    let limits = [Signal::ALARM, Signal::XCPU, Signal::XFSZ, Signal::SYS];
    let others = [Signal::TRAP, Signal::USR1, Signal::USR2];
    let matches_exit_code = |signal: &Signal| status.code() == Some(128 + signal.as_raw());
    let from_exit_code =
        || ending.into_iter().chain(crashes).chain(limits).chain(others).find(matches_exit_code);
    status.signal().and_then(Signal::from_named_raw).or_else(from_exit_code)
}

/// The progress of stopping a command. Times are readings of the boot clock.
#[derive(Debug, Default)]
pub(super) struct Stop {
    /// The time by which all processes must be dead.
    deadline: Option<Duration>,
    /// Set once the lease is lost, after which the deadline cannot move later.
    is_lease_lost: bool,
    /// The grace period, once the stop has begun.
    grace: Option<Grace>,
    killed_at: Option<Duration>,
    /// The ids of the process groups and single processes that have received TERM.
    terminated: BTreeSet<i32>,
    has_reported_leftovers: bool,
    has_reported_wait: bool,
}

#[derive(Debug, Clone, Copy)]
struct Grace {
    start: Duration,
    length: Duration,
}

impl Stop {
    pub(super) fn new(deadline: Option<Duration>) -> Self {
        Self { deadline, ..Self::default() }
    }

    pub(super) fn begin(&mut self, grace: Duration) {
        self.grace.get_or_insert_with(|| Grace { start: boot_time(), length: grace });
    }

    pub(super) fn record_term(&mut self, group: Pid) {
        self.terminated.insert(group.as_raw_pid());
    }
}

impl Child {
    /// Sets the time on the boot clock by which all processes must be dead. The guardian enforces
    /// it even if `dsctl` is not running then.
    pub(crate) fn set_deadline(&mut self, deadline: Duration) {
        let limit = self.stop.deadline.filter(|_| self.stop.is_lease_lost);
        let deadline = limit.map_or(deadline, |limit| limit.min(deadline));
        if self.stop.deadline.replace(deadline) != Some(deadline)
            && let Some(guardian) = &self.guardian
        {
            guardian.timer.set(deadline);
        }
    }

    /// Limits the remaining time to [`SHORT_GRACE`], because the lease is certainly lost.
    pub(crate) fn mark_lease_lost(&mut self) {
        self.stop.is_lease_lost = true;
        self.set_deadline(boot_time() + SHORT_GRACE);
    }

    /// Begins to stop the command and its descendants, unless they are already being stopped. From
    /// now on, [`Self::wait`] waits for all of them.
    pub(crate) fn stop(&mut self, grace: Duration) {
        self.stop.begin(grace);
        if let Some(leftovers) = &mut self.leftovers {
            leftovers.spares_daemons = false;
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.grace.is_some()
    }

    /// Returns whether the guardian has killed the command at the deadline.
    pub(crate) fn has_expired(&self) -> bool {
        self.guardian.as_ref().is_some_and(|guardian| guardian.has_expired)
    }

    /// Waits until the command ends. If it is being stopped, or after [`Self::await_leftovers`], also
    /// waits for its descendants.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn wait(&mut self) -> Result<ExitStatus> {
        loop {
            if !self.is_stopping() {
                self.wait_for_leftovers().await;
                let status = self.wait_for_command().await?;
                if self.has_expired() {
                    self.stop(Duration::ZERO);
                    self.stop.killed_at = Some(boot_time());
                } else if !self.is_stopping() {
                    return Ok(status);
                }
            }
            let status = self.wait_until_stopped().await?;
            if !self.spares_daemons() || self.running_processes().is_none() {
                return Ok(status);
            }
            // The leftovers of a failed command have survived KILL, as those of another user do.
            // Only the lease keeps the next holder from running beside them.
            (self.stop.grace, self.stop.killed_at) = (None, None);
        }
    }

    async fn wait_until_stopped(&mut self) -> Result<ExitStatus> {
        loop {
            if let Some(status) = self.advance_stop(boot_time()) {
                return Ok(status);
            }
            if self.status.is_some() {
                sleep(EXIT_POLL_INTERVAL).await;
            } else if let Ok(ended) = timeout(EXIT_POLL_INTERVAL, self.wait_for_command()).await {
                ended?;
            }
        }
    }

    /// Sends the signals that are due. Returns the command's status once the stop is complete.
    fn advance_stop(&mut self, now: Duration) -> Option<ExitStatus> {
        let grace = self.stop.grace?;
        let Some(processes) = self.running_processes() else { return self.status };
        if let Some(killed_at) = self.stop.killed_at {
            return self.status.filter(|_| now >= killed_at + KILL_TIMEOUT);
        }
        let grace_end = grace.start.saturating_add(grace.length);
        let last_moment = self.stop.deadline.map(|deadline| deadline.saturating_sub(KILL_LEAD));
        if now >= last_moment.map_or(grace_end, |last| last.min(grace_end)) {
            if self.status.is_some() {
                self.report_leftover_processes("killing", &describe_processes(&processes));
            } else {
                let had_no_grace =
                    self.stop.deadline.is_some_and(|deadline| deadline <= grace.start);
                let why = if had_no_grace {
                    "the lease has expired"
                } else {
                    "the grace period has ended"
                };
                self.out.note_in_background(format!("{why}; killing {}", self.label));
            }
            self.kill();
            self.stop.killed_at = Some(now);
            return None;
        }
        let elapsed = now.saturating_sub(grace.start);
        let terminated_before = self.stop.terminated.len();
        // Read the names first, because they disappear with the processes.
        let is_unreported = self.status.is_some() && !self.stop.has_reported_leftovers;
        let names = is_unreported.then(|| describe_processes(&processes));
        self.send_term(&processes, elapsed >= grace.length / 4 * 3);
        self.status?;
        if self.stop.terminated.len() > terminated_before
            && let Some(names) = names
        {
            self.stop.has_reported_leftovers = true;
            self.report_leftover_processes("stopping", &names);
        }
        if elapsed >= WAIT_NOTICE_DELAY
            && !std::mem::replace(&mut self.stop.has_reported_wait, true)
        {
            self.out.note_in_background(format!(
                "waiting for the command's remaining processes to exit, for up to {} if the lease lasts",
                human::ms(human::millis(grace.length))
            ));
        }
        None
    }

    /// Sends TERM to the processes that have not received it yet.
    fn send_term(&mut self, processes: &[Process], is_late: bool) {
        let own_group = self.pid.as_raw_pid();
        // If a command keeps running after SIGHUP, it took the signal as a request to reload its
        // settings.
        let has_ended_command = |signal: &Signal| {
            self.status.is_some_and(|it| {
                *signal != Signal::HUP || termination_signal(it) == Some(Signal::HUP)
            })
        };
        let earlier = self.stop_signal.filter(has_ended_command);
        match earlier {
            _ if self.stop.terminated.contains(&own_group) => {}
            // The processes may still be cleaning up after the signal that ended the command.
            // Without a guardian they cannot be listed, so the whole group gets TERM late.
            Some(_) if self.guardian.is_none() && is_late => self.signal(Signal::TERM),
            Some(earlier) => {
                let guardian = self.guardian.as_ref().map(|guardian| guardian.pid.as_raw_pid());
                let is_orphan =
                    |one: &&Process| one.group == own_group && Some(one.parent) == guardian;
                for orphan in processes.iter().filter(is_orphan) {
                    if (is_late || orphan.is_ignoring_signal(earlier))
                        && self.stop.terminated.insert(orphan.id)
                    {
                        orphan.send(Signal::TERM);
                        orphan.send(Signal::CONT);
                    }
                }
            }
            None => self.signal(Signal::TERM),
        }
        self.send_term_to_other_groups(processes, is_late);
    }

    fn send_term_to_other_groups(&mut self, processes: &[Process], is_late: bool) {
        let Some(guardian) = &self.guardian else { return };
        // A script may be stopping its children in order, or it may only be waiting for them.
        let is_passive = |parent: Process| is_late && parent.is_shell();
        let groups = groups_to_signal(guardian.pid.as_raw_pid(), processes, is_passive);
        for group in groups.into_iter().filter_map(Pid::from_raw) {
            if group != self.pid && self.stop.terminated.insert(group.as_raw_pid()) {
                kill_process_group(group, Signal::TERM).unwrap_or_default();
                kill_process_group(group, Signal::CONT).unwrap_or_default();
            }
        }
    }

    /// Kills the command and all its descendants. If the command has no process group of its own,
    /// only the command is killed, as `--foreground` promises.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        let Some(guardian) = self.guardian.as_ref().map(|it| it.pid) else { return };
        if self.spares_daemons() {
            return process_tree::kill_all(|| self.running_processes().unwrap_or_default());
        }
        // `sudo` itself can be killed, but not the program that it has started.
        let foreign = descendants(guardian).into_iter().filter(|one| one.is_out_of_reach());
        let ids: Vec<_> = foreign.map(|one| one.id.to_string()).collect();
        if !ids.is_empty() {
            self.warn_cannot_signal();
            self.out.note_in_background(format!(
                "processes of another user are still running without the lease: stop them with \
                 `sudo kill -KILL {}`",
                ids.join(" ")
            ));
        }
        process_tree::kill_all(|| descendants(guardian));
    }

    /// Returns whether the command was told to stop or died of a signal, instead of exiting by
    /// itself.
    pub(crate) fn was_signaled_to_stop(&self, status: ExitStatus) -> bool {
        // Many programs reload their configuration on HUP instead of exiting.
        let was_asked =
            self.stop_signal.is_some_and(|signal| signal != Signal::HUP || !status.success());
        // `termination_signal` misses real-time signals, because they have no name.
        was_asked || status.signal().is_some() || termination_signal(status).is_some()
    }

    /// Returns whether any process is left in the command's process group.
    pub(crate) fn has_group_members(&self) -> bool {
        self.check_signalable().is_ok()
    }

    fn report_leftover_processes(&self, verb: &str, leftovers: &str) {
        let code = self.status.and_then(|status| termination_signal(status).and(status.code()));
        let why = code.map(|code| format!(" with exit code {code}, which usually means a signal"));
        let label = &self.label;
        let why = why.unwrap_or_default();
        self.out.note_in_background(format!(
            "{label} has ended{why}; {verb} its remaining processes: {leftovers}"
        ));
    }

    /// Returns the command and its descendants, or `None` if all have exited. The list is empty if
    /// `/proc` is unavailable, or if there is no guardian. Daemons that are spared do not count.
    pub(super) fn running_processes(&self) -> Option<Vec<Process>> {
        if self.has_group && self.guardian.is_none() {
            let has_members = self.check_signalable() != Err(rustix::io::Errno::SRCH);
            return (self.status.is_none() || has_members).then(Vec::new);
        }
        let guardian = self.guardian.as_ref().filter(|guardian| guardian.has_children);
        let unknown = self.status.is_none().then(Vec::new);
        let Some(guardian) = guardian else { return unknown };
        // A scan of `/proc` can miss a process that forks and exits during the scan. Check the
        // guardian instead, which stays alive as long as any descendant does.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if !matches!(waitid(WaitId::Pid(guardian.pid), options), Ok(None)) {
            return unknown;
        }
        let all = descendants(guardian.pid);
        if self.spares_daemons() { self.without_daemons(all) } else { Some(all) }
    }
}

pub(super) fn describe_processes(processes: &[Process]) -> String {
    let named: Vec<_> =
        processes.iter().take(LISTED_PROCESSES_MAX).map(|one| one.label()).collect();
    match processes.len() - named.len() {
        0 if named.is_empty() => "processes".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
