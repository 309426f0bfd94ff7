//! All exit codes in one table, which `dsctl help exit-codes` prints.

use std::process::ExitCode;

use dsync_core::Code;

/// The exit status of `dsctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Done,
    Findings,
    Warnings,
    /// `dsctl` ran as a monitoring plugin, and could not check the state.
    Unknown,
    Usage,
    Data,
    NotFound,
    Unavailable,
    Internal,
    Conflict,
    Timeout,
    Incompatible,
    Denied,
    Config,
    LockLost,
    Deadlock,
    JobDead,
    JobCancelled,
    RunFailed,
    NotExecutable,
    NoSuchCommand,
    /// The exit code of a child process or of a monitoring plugin.
    Child(u8),
    /// The command was ended by the signal with this number.
    Signal(u8),
}

/// Every exit code with its meaning, as `dsctl help exit-codes` prints them.
pub(crate) const TABLE: &[(&str, &str)] = &[
    ("0", "done"),
    (
        "1",
        "findings: `doctor` found a failure, a benchmark missed its --slo, or `queue audit` found \
         a wrong count",
    ),
    ("2", "warnings but no failures: `doctor` with --fail-on warning"),
    (
        "3",
        "unknown: only with -o nagios, which uses the codes of Nagios plugins (0 OK, 1 warning, 2 \
         critical)",
    ),
    ("64", "usage: an argument, a flag or a variable is wrong"),
    (
        "65",
        "bad data: a file or an answer cannot be read, a payload, a result or a value is too large, \
         a line is not a job, a key does not hold a number",
    ),
    (
        "66",
        "not found: a lock that nobody holds, a queue without available jobs, a missing key, an \
         unknown node or context",
    ),
    (
        "69",
        "unavailable: no node is reachable, no leader, no quorum, or a limit of the service or of \
         a queue is reached",
    ),
    ("70", "internal: a bug in dsync, or the output cannot be written"),
    (
        "73",
        "conflict: a stale token, fence or receipt, an unmet condition of a cached key, an expired \
         session, a job that exists or is in another state",
    ),
    (
        "75",
        "timeout: not acquired in time, a job that has not ended in time or awaits a retry after \
         `queue work --drain`, or no answer within --timeout",
    ),
    ("76", "not a dsd, another protocol version, another cluster, or a node of another role"),
    ("77", "denied: the lock to release is someone else's, or your token does not allow it"),
    ("78", "configuration: an env file or the context file is wrong"),
    ("80", "the lock was lost while `lock run` or `lock acquire --keepalive` held it"),
    ("81", "deadlock, or wounded by an older request"),
    ("82", "the job that was waited for, or one that `queue work --drain` ran, is a dead letter"),
    ("83", "the job that was waited for was cancelled"),
    ("125", "`lock run` or `queue work` could not start the command"),
    ("126", "the command of `lock run` or `queue work` cannot be executed"),
    ("127", "the command of `lock run` or `queue work` was not found"),
    ("128+n", "signal n ended dsctl, or the command of `lock run` (130: Ctrl-C)"),
];

impl Exit {
    /// Returns the exit code as a number.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Findings => 1,
            Self::Warnings => 2,
            Self::Unknown => 3,
            Self::Usage => 64,
            Self::Data => 65,
            Self::NotFound => 66,
            Self::Unavailable => 69,
            Self::Internal => 70,
            Self::Conflict => 73,
            Self::Timeout => 75,
            Self::Incompatible => 76,
            Self::Denied => 77,
            Self::Config => 78,
            Self::LockLost => 80,
            Self::Deadlock => 81,
            Self::JobDead => 82,
            Self::JobCancelled => 83,
            Self::RunFailed => 125,
            Self::NotExecutable => 126,
            Self::NoSuchCommand => 127,
            Self::Child(code) => code,
            Self::Signal(number) => 128_u8.saturating_add(number),
        }
    }

    /// Returns the exit code for an error code.
    pub(crate) const fn for_error_code(code: Code) -> Self {
        match code {
            Code::InvalidArgument => Self::Usage,
            Code::NotFound => Self::NotFound,
            Code::Unavailable | Code::LimitReached => Self::Unavailable,
            Code::Internal => Self::Internal,
            Code::Conflict | Code::SessionExpired => Self::Conflict,
            Code::Timeout | Code::WouldBlock => Self::Timeout,
            Code::Incompatible | Code::WrongCluster | Code::WrongRole => Self::Incompatible,
            Code::NotOwner | Code::Denied => Self::Denied,
            Code::Deadlock | Code::Wounded => Self::Deadlock,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_ends_with_the_number_of_the_contract() {
        let found = Code::ALL
            .map(|code| format!("{} {}", code.as_str(), Exit::for_error_code(code).number()));
        insta::assert_snapshot!(found.join("\n"), @"
        invalid_argument 64
        not_found 66
        unavailable 69
        internal 70
        conflict 73
        timeout 75
        incompatible 76
        wrong_cluster 76
        not_owner 77
        deadlock 81
        wounded 81
        session_expired 73
        limit_reached 69
        wrong_role 76
        denied 77
        would_block 75
        ");
    }

    #[test]
    fn every_exit_code_is_listed_in_the_help_table() {
        let fixed = [
            Exit::Done,
            Exit::Findings,
            Exit::Warnings,
            Exit::Unknown,
            Exit::Usage,
            Exit::Data,
            Exit::NotFound,
            Exit::Unavailable,
            Exit::Internal,
            Exit::Conflict,
            Exit::Timeout,
            Exit::Incompatible,
            Exit::Denied,
            Exit::Config,
            Exit::LockLost,
            Exit::Deadlock,
            Exit::JobDead,
            Exit::JobCancelled,
            Exit::RunFailed,
            Exit::NotExecutable,
            Exit::NoSuchCommand,
        ];
        for exit in fixed {
            let number = exit.number().to_string();
            assert!(TABLE.iter().any(|(code, _)| *code == number), "{number} is not in the table");
        }
        assert_eq!(TABLE.len(), fixed.len() + 1, "nothing but what is in use, and 128+n");
        assert_eq!(Exit::Signal(2).number(), 130);
        assert_eq!(Exit::Signal(200).number(), 255);
        assert_eq!(Exit::Child(7).number(), 7);
    }
}
