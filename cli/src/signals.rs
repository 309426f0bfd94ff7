//! Signals that end a command or are passed on to a child process.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use dsync_core::Code;
use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::error::{Failure, Result};
use crate::exit::Exit;

/// Signals that end a program.
pub(crate) const ENDING: [Signal; 5] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::ALARM];

/// Signals that notify a program of something, such as a request to reopen its log file.
const NOTIFICATIONS: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::WINCH];

thread_local! {
    /// When each signal was last received. `dsctl` supervises all commands on one thread.
    static RECEIVED: RefCell<BTreeMap<i32, Instant>> = RefCell::default();
}

/// If `dsctl` and a guardian process receive the same signal within this interval, the two count as
/// one signal.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(300);

fn record_signal_received(signal: Signal) {
    RECEIVED.with_borrow_mut(|all| all.insert(signal.as_raw(), Instant::now()));
}

/// Raises in `dsctl` a signal that a guardian process received, unless `dsctl` received it too. A
/// duplicate SIGTERM would abort running jobs.
pub(crate) async fn raise_signal_unless_received(signal: Signal) {
    let reported = Instant::now();
    tokio::time::sleep(DUPLICATE_WINDOW).await;
    let last = RECEIVED.with_borrow(|all| all.get(&signal.as_raw()).copied());
    if last.is_none_or(|last| last + DUPLICATE_WINDOW < reported) {
        record_signal_received(signal);
        kill_process(getpid(), signal).unwrap_or_default();
    }
}

/// Receives signals one by one.
#[derive(Debug)]
pub(crate) struct Signals {
    streams: Vec<(Signal, tokio::signal::unix::Signal)>,
    /// The last signal that ends the command.
    ended_by: Option<Signal>,
    /// Whether [`Self::next_ending`] skips HUP.
    pub(crate) is_hup_a_reload: bool,
}

impl Signals {
    /// Listens for termination signals except SIGALRM. With no child command to stop, it is safe to
    /// let SIGALRM kill dsctl.
    pub(crate) fn listen_for_termination() -> Result<Self> {
        Self::listen_for(&[Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT])
    }

    /// Listens for termination signals, and catches Ctrl-Z, SIGUSR1 and SIGUSR2 so that they do not
    /// suspend or kill dsctl. While dsctl is suspended, a command in its own process group would
    /// keep running without lease renewals.
    pub(crate) fn listen_for_termination_without_suspend() -> Result<Self> {
        Self::listen_for_forwarding(false)
    }

    /// Listens for all signals that are forwarded to a child. Unless `stopping` is set, also
    /// catches Ctrl-Z so that it does not suspend `dsctl`.
    pub(crate) fn listen_for_forwarding(stopping: bool) -> Result<Self> {
        let mut signals = [&ENDING[..], &NOTIFICATIONS].concat();
        signals.extend((!stopping).then_some(Signal::TSTP));
        Self::listen_for(&signals)
    }

    /// Returns the signal that ended the command, if any.
    pub(crate) fn ended_by(&self) -> Option<Signal> {
        self.ended_by
    }

    /// Receives these signals, except those that the parent process ignores (nohup, background
    /// jobs).
    fn listen_for(signals: &[Signal]) -> Result<Self> {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mut streams = Vec::new();
        for one in signals {
            let number = one.as_raw();
            if is_ignored(&status, *one) {
                continue;
            }
            let stream = signal(SignalKind::from_raw(number)).map_err(|error| {
                Failure::new(Code::Internal, format!("cannot listen for signal {number}: {error}"))
            })?;
            streams.push((*one, stream));
        }
        Ok(Self { streams, ended_by: None, is_hup_a_reload: false })
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Cancel safe: a signal is not lost.
    pub(crate) async fn next(&mut self) -> Signal {
        let streams = &mut self.streams;
        let one = std::future::poll_fn(|cx| {
            for (which, stream) in &mut *streams {
                if let std::task::Poll::Ready(Some(())) = stream.poll_recv(cx) {
                    return std::task::Poll::Ready(*which);
                }
            }
            std::task::Poll::Pending
        })
        .await;
        record_signal_received(one);
        if ENDING.contains(&one) && (one != Signal::HUP || self.ended_by.is_none()) {
            self.ended_by = Some(one);
        }
        one
    }

    /// Waits for the next termination signal.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn next_ending(&mut self) -> Signal {
        loop {
            let one = self.next().await;
            if ENDING.contains(&one) && !(one == Signal::HUP && self.is_hup_a_reload) {
                return one;
            }
        }
    }
}

/// Returns the exit code of a command that `signal` terminated.
pub(crate) fn exit_code_for_signal(signal: Signal) -> Exit {
    Exit::Signal(u8::try_from(signal.as_raw()).unwrap_or(127))
}

/// Returns whether a process ignores `signal`, given the contents of its `/proc/PID/status`.
pub(crate) fn is_ignored(status: &str, signal: Signal) -> bool {
    let bit = u32::try_from(signal.as_raw() - 1).ok().and_then(|shift| 1_u64.checked_shl(shift));
    bit.is_some_and(|bit| ignored_mask(status) & bit != 0)
}

fn ignored_mask(status: &str) -> u64 {
    status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or(0)
}

/// The error name of a command that a signal interrupted.
pub(crate) const INTERRUPTED: &str = "interrupted";

/// Returns the failure of a command that `signal` interrupted.
pub(crate) fn interrupted_error(signal: Signal) -> Failure {
    let text = format!("interrupted by signal {}; the request was abandoned", signal.as_raw());
    Failure::new(Code::Timeout, text)
        .with_error_name(INTERRUPTED)
        .with_exit_code(exit_code_for_signal(signal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        let status = "Name:\tdsctl\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000000003\n";
        assert_eq!(ignored_mask(status), 3);
        assert_eq!(ignored_mask(""), 0);
    }

    #[test]
    fn signal_exit_code_is_128_plus_the_signal_number() {
        assert_eq!(exit_code_for_signal(Signal::INT).number(), 130);
        assert_eq!(exit_code_for_signal(Signal::TERM).number(), 143);
    }
}
