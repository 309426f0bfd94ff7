//! Parses the problems and exit reasons of nodes from earlier releases, which send only text.
//!
//! The doctor of those releases looks for the same phrases in the messages of current nodes. The
//! public constants here and the phrases in [`classify_dial_error`] must therefore not change.

use crate::config::Key;
use crate::doctor::{
    Departure, DialClass, ExitReport, LookUp, NodeProblem, NodeReport, RedisObservation, SelfReport,
};
use crate::problem::{About, Condition, Explanation, Fix, FixKind, NOT_SERVING, Problem};
use crate::protocol::error::CausedFault;
use crate::redis::errors::KnownError;

/// The separator between the problem and its fix in a message.
pub const BEFORE_FIX: &str = "; fix: ";
/// The advice appended to a `CONFIG SET` command, because restarting Redis undoes the command.
pub const PERSIST: &str = ", and the same in redis.conf or on its command line";
/// The exit reason that a node sends to other nodes for [`Condition::Stopped`].
pub const STOPPED: &str = "it was stopped";
/// The start of the message for [`Condition::CannotListen`].
pub const CANNOT_LISTEN: &str = "cannot listen on";
/// The phrase that identifies a message as [`Condition::DataDirInUse`].
pub const IN_USE: &str = "is in use by another process";
/// The text before the quoted node name in the message for [`Condition::DataDirOfNode`].
pub const BELONGS_TO: &str = "belongs to node ";
/// The start of the message for [`Condition::Diverged`].
pub const CONTRADICTED: &str = "the leader contradicts entries that this node has committed";
/// The suffix of [`RedisObservation::detail`] when Redis does not sync its append-only file.
pub const UNSYNCED: &str = "; appendfsync no";
/// The suffix of the version string when the server is Valkey.
pub const VALKEY: &str = " (Valkey)";
/// The start of an optional log line that follows the exit reason.
pub const NO_ENV_FILE: &str = "no --env-file";
/// The start of the line that gives the fix for an invalid setting.
pub const FIX_IN_LIST: &str = "fix: ";
/// The phrase by which a node reports that it uses a different store than another node.
pub const OTHER_STORE: &str = "another store";
/// The phrase by which a node reports that another node has the same NODE_ID.
pub const UNIQUE_NODE_ID: &str = "unique NODE_ID";
/// The start of the problem reported by a follower that does not hear from its leader.
///
/// This problem, [`MAJORITY_SILENT`] and [`NO_LEADER`] produce no finding while the node is
/// serving.
pub const LEADER_SILENT: &str = "heard nothing";
/// The start of the problem reported by a leader that does not hear from a majority.
pub const MAJORITY_SILENT: &str = "leads, but";
/// The problem reported by a node that has no leader.
pub const NO_LEADER: &str = "knows no leader";

const DIFFERS: (&str, &str) = ("its state differs from that of ", " after entry ");
const ENDED: (&str, &str) = ("it ended ", " s ago: ");
const LOOK_UP_TOOK: &str = "the look-up of the name took ";
const LOOK_UP_RUNNING: &str = "the look-up of the name has no answer after ";
const LOOK_UP_FAILED: &str = "the look-up of the name failed after ";

/// Formats the message for [`Condition::StateDiffers`].
pub fn format_state_mismatch(member: &str, index: u64) -> String {
    format!("{}{member}{}{index}", DIFFERS.0, DIFFERS.1)
}

/// Formats the text appended to a connection error when the peer has reported why it exited.
pub fn format_exit_notice(seconds_ago: u64, reason: &str) -> String {
    format!("{}{seconds_ago}{}{reason}", ENDED.0, ENDED.1)
}

/// Parses the output of [`format_exit_notice`] into the milliseconds since the exit and the reason.
pub fn parse_exit_notice(error: &str) -> Option<(u64, Explanation)> {
    let (ago, why) = error.split_once(ENDED.0)?.1.split_once(ENDED.1)?;
    Some((ago.parse::<u64>().ok()?.saturating_mul(1_000), parse_exit_reason(why)))
}

/// Formats a DNS lookup result, to be appended to the detail of a connection attempt.
pub fn format_dns_lookup(look_up: &LookUp) -> String {
    match look_up {
        LookUp::Took(ms) => format!("{LOOK_UP_TOOK}{ms} ms"),
        LookUp::Running(ms) => format!("{LOOK_UP_RUNNING}{ms} ms"),
        LookUp::Failed(ms, why) => format!("{LOOK_UP_FAILED}{ms} ms ({why})"),
    }
}

/// Parses the output of [`format_dns_lookup`].
pub fn parse_dns_lookup(detail: &str) -> Option<LookUp> {
    let after = |words: &str| {
        let (ms, rest) = detail.split_once(words)?.1.split_once(" ms")?;
        Some((ms.parse().ok()?, rest))
    };
    let why = |rest: &str| rest.trim_start_matches(" (").trim_end_matches(')').to_owned();
    after(LOOK_UP_TOOK)
        .map(|(ms, _)| LookUp::Took(ms))
        .or_else(|| after(LOOK_UP_RUNNING).map(|(ms, _)| LookUp::Running(ms)))
        .or_else(|| after(LOOK_UP_FAILED).map(|(ms, rest)| LookUp::Failed(ms, why(rest))))
}

/// Classifies a failed connection by its error text. Returns `None` if no known phrase matches.
pub fn classify_dial_error(detail: &str) -> Option<DialClass> {
    const PHRASES: [(&str, DialClass); 15] = [
        ("does not resolve", DialClass::Dns),
        ("connection refused", DialClass::Refused),
        ("a process listens there but", DialClass::Silent),
        ("no reply within", DialClass::Silent),
        ("no answer within", DialClass::Timeout),
        ("closed without an answer", DialClass::Reset),
        ("Redis answers at this address", DialClass::Redis),
        ("HTTP server answers at this address", DialClass::Http),
        ("TLS server answers at this address", DialClass::Tls),
        ("answers at this address", DialClass::Foreign),
        ("it does not use TLS", DialClass::Plain),
        ("its certificate does not belong to this cluster", DialClass::Secret),
        ("it rejected our certificate", DialClass::Secret),
        ("a certificate is not valid at this time", DialClass::Clock),
        ("(os error", DialClass::Unreachable),
    ];
    PHRASES.into_iter().find(|(words, _)| detail.contains(words)).map(|(_, class)| class)
}

/// Returns whether the Redis server is configured not to sync its append-only file.
pub fn is_aof_fsync_disabled(redis: &RedisObservation) -> bool {
    redis.detail.ends_with(UNSYNCED)
}

/// Classifies a failed Redis check by its detail, which quotes Redis or the operating system. Used
/// when the observation's class is not specific enough.
pub fn classify_redis_check_error(redis: &RedisObservation) -> KnownError {
    let in_our_words = super::parse_redis_failure(&redis.detail).map(|failure| failure.kind);
    in_our_words.unwrap_or_else(|| KnownError::classify(&redis.detail))
}

/// Returns the server's version if the server is Valkey.
pub fn valkey_version(redis: &RedisObservation) -> Option<&str> {
    redis.version.as_deref()?.strip_suffix(VALKEY)
}

/// The lowercase phrases that mark the start of the advice in a message.
const ADVICE: [&str; 19] = [
    "mount ",
    "set ",
    "stop ",
    "start ",
    "restore ",
    "free ",
    "give ",
    "check ",
    "raise ",
    "remove ",
    "change ",
    "run ",
    "save ",
    "chmod ",
    "config set ",
    "to move ",
    "if the other nodes ",
    "redis_host must ",
    "\"back up",
];

/// Splits a message into what is wrong and what to do.
fn split_cause_and_advice(message: &str) -> (&str, Option<&str>) {
    let marked = message.split_once(BEFORE_FIX);
    let split = marked.or_else(|| {
        message.char_indices().find_map(|(at, _)| {
            let (cause, rest) = message.split_at(at);
            let mark = ["; ", ": ", ". ", " ("].into_iter().find(|mark| rest.starts_with(mark))?;
            let advice = rest.get(mark.len()..)?;
            let begins = |word: &&str| {
                advice.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
            };
            let advice =
                if mark == " (" { advice.strip_suffix(')').unwrap_or(advice) } else { advice };
            ADVICE.iter().any(begins).then_some((cause, advice))
        })
    });
    let (cause, advice) = split.map_or((message, None), |(cause, advice)| (cause, Some(advice)));
    (cause.split(". ").next().unwrap_or(cause), advice)
}

/// Parses the advice of a running node, and infers the [`FixKind`] from its wording.
fn parse_fix(text: &str) -> Fix {
    let restarts = ["; then restart it", ", and restart it"];
    if let Some(action) = restarts.iter().find_map(|words| text.strip_suffix(words)) {
        return Fix::restart(action);
    }
    if let Some(action) = text.strip_suffix(PERSIST)
        && let Some((_, setting)) = action.split_once("CONFIG SET ")
        && let Some((name, value)) = setting.split_once(' ')
    {
        let name = name.to_owned();
        let value = value.to_owned();
        return Fix::new(FixKind::RedisSetting { name, value }, action);
    }
    if ["maxmemory", "redis-cli", "--"].iter().any(|word| text.contains(word)) {
        return Fix::new(FixKind::InRedis, text);
    }
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let changes =
        ["set ", "add ", "replace ", "remove ", "move ", "keep ", "raise MAX", "NODE_", "REDIS_"];
    let changes_setting = words.any(|word| Key::find(word).is_some())
        && changes.iter().any(|verb| text.starts_with(verb) || text.contains(&format!(": {verb}")));
    if changes_setting && !text.contains("start") { Fix::restart(text) } else { text.into() }
}

fn parse_condition(message: &str) -> Condition {
    let owner = || message.split_once(BELONGS_TO)?.1.strip_prefix('"')?.split_once('"');

    if message == STOPPED {
        Condition::Stopped
    } else if message.contains(CONTRADICTED) {
        Condition::Diverged
    } else if message.contains(CANNOT_LISTEN) {
        Condition::CannotListen { is_in_use: message.contains("ddress already in use") }
    } else if message.contains(IN_USE) {
        Condition::DataDirInUse
    } else if let Some((node, _)) = owner() {
        Condition::DataDirOfNode { node: node.to_owned() }
    } else if let Some(member) = parse_mismatched_member(message) {
        Condition::StateDiffers { member: member.to_owned() }
    } else {
        Condition::Other
    }
}

/// Parses a running node's message into its summary, condition and fix.
pub fn parse_explanation(message: &str) -> Explanation {
    let (summary, advice) = split_cause_and_advice(message);
    Explanation {
        message: message.to_owned(),
        summary: summary.to_owned(),
        condition: parse_condition(message),
        fix: advice.map(parse_fix),
    }
}

/// Parses the message with which a node exited.
pub fn parse_exit_reason(why: &str) -> Explanation {
    let fix = split_cause_and_advice(why).1.map(|advice| {
        if advice.contains("start ") {
            advice.into()
        } else {
            Fix::start(advice.trim_end_matches('.'))
        }
    });
    Explanation { fix, ..parse_explanation(why) }
}

/// Converts the text-only [`Departure`] of an earlier release into an [`ExitReport`].
pub fn convert_legacy_exit_report(
    Departure { node, role, address, why, ms_ago }: Departure,
) -> ExitReport {
    ExitReport { node, role, address, ms_ago, reason: parse_exit_reason(&why) }
}

/// Returns the exit reason at the end of a node's log output, if there is one.
pub fn parse_exit_reason_from_log(log: &str) -> Option<Explanation> {
    let is_part = |line: &&str| ["dsd: ", " ", "warning: "].iter().any(|it| line.starts_with(it));
    let lines = log.lines().rev().take_while(is_part);
    let mut lines: Vec<&str> = lines.filter(|line| !line.contains(NO_ENV_FILE)).collect();
    // Keep only the last exit message, because earlier runs may have logged the same lines.
    lines.truncate(lines.iter().position(|line| line.starts_with("dsd: "))? + 1);
    let reason = lines.pop()?.strip_prefix("dsd: ")?;
    let after = |mark: &str| lines.iter().rev().find_map(|line| line.trim().strip_prefix(mark));
    Some(match after("1. ").zip(after(FIX_IN_LIST)) {
        Some((problem, fix)) => Explanation::new(problem)
            .with_consequence("its configuration is not valid")
            .with_fix_in_message(Fix::start(fix)),
        None => parse_exit_reason(reason),
    })
}

/// Strips the part of the summary before "Redis at". That part only says that higher layers depend
/// on Redis.
fn trim_summary_to_redis_error(mut what: Explanation) -> Explanation {
    what.summary.drain(..what.summary.find(super::REDIS_AT).unwrap_or(0));
    what
}

/// Fills in the cause and hint of a probe error from a format 3 node by parsing its message.
pub fn convert_legacy_probe_fault(fault: crate::Fault) -> CausedFault {
    let advice = || split_cause_and_advice(&fault.message).1.map(str::to_owned);
    let cause = super::infer_cause_from_text(&fault).map(Box::new);
    let hint = fault.hint.clone().or_else(advice);
    CausedFault { hint, cause, ..fault.into() }
}

/// Converts a problem reported by a format 3 node.
fn convert_legacy_problem(problem: NodeProblem) -> Problem {
    let NodeProblem { check, about, is_failure, cause, fix: text, since_ms } = problem;
    let mut what = parse_explanation(&cause);
    if !text.is_empty() {
        what.fix = Some(parse_fix(&text));
    }
    if about == About::Store {
        what = trim_summary_to_redis_error(what);
        // A format 3 node misreports a newer format in Redis as Redis not answering.
        let failure = super::parse_redis_failure(&cause);
        if let Some(later) = failure.filter(|it| it.kind == KnownError::LaterFormat) {
            return Problem { since_ms, ..Problem::from_redis_failure(&later, what) };
        }
        if text.starts_with("start Redis, or resume it") {
            what.condition = Condition::StoreSilent;
        }
    }
    Problem { check, about, is_failure, since_ms, what }
}

/// Converts the report of a format 3 node.
pub fn convert_legacy_report(report: SelfReport) -> NodeReport {
    NodeReport {
        supervisor: None,
        problems: report.problems.into_iter().map(convert_legacy_problem).collect(),
        exits: report.departures.into_iter().map(convert_legacy_exit_report).collect(),
        ..NodeReport::default()
    }
}

/// Extracts the other member's name from a message built by [`format_state_mismatch`].
pub fn parse_mismatched_member(message: &str) -> Option<&str> {
    message.strip_prefix(DIFFERS.0)?.rsplit_once(DIFFERS.1).map(|(member, _)| member)
}

/// Parses one of the problem messages in a node's status.
pub fn parse_status_problem(message: &str, is_serving: bool) -> Problem {
    let what = parse_explanation(message);
    if message.contains(OTHER_STORE) {
        return Problem::other_store(what);
    }
    if message.contains(UNIQUE_NODE_ID) {
        return Problem::failure("DS-NET-006", what).about(About::Group);
    }
    if matches!(what.condition, Condition::StateDiffers { .. }) {
        return Problem::failure("DS-RAFT-015", what).about(About::Group);
    }
    if let Some(failure) = super::parse_redis_failure(message) {
        return Problem::from_redis_failure(&failure, trim_summary_to_redis_error(what));
    }
    if is_serving
        && ![LEADER_SILENT, MAJORITY_SILENT, NO_LEADER]
            .iter()
            .any(|start| message.starts_with(start))
    {
        return Problem::warning(NOT_SERVING, what);
    }
    Problem::waiting(what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_split_from_the_cause() {
        for (message, cause, advice) in [
            ("knows no leader", "knows no leader", None),
            ("a: b (os error 28) (free space)", "a: b (os error 28)", Some("free space")),
            ("in use: stop it, or set X", "in use", Some("stop it, or set X")),
            ("damaged. Nothing was changed. Check it.", "damaged", Some("Check it.")),
            ("f:1: X: set twice; fix: keep one", "f:1: X: set twice", Some("keep one")),
            ("größe: ändern", "größe: ändern", None),
        ] {
            assert_eq!(split_cause_and_advice(message), (cause, advice));
        }
    }

    #[test]
    fn conditions_are_parsed_from_exit_reasons_of_released_nodes() {
        for (why, condition) in [
            ("it was stopped", Condition::Stopped),
            (
                "cannot listen on h:1: Address already in use (os error 98); set NODE_HOST",
                Condition::CannotListen { is_in_use: true },
            ),
            ("DATA_DIR d is in use by another process: stop that one", Condition::DataDirInUse),
            (
                "DATA_DIR d belongs to node \"a\", this is node \"b\": set DATA_DIR",
                Condition::DataDirOfNode { node: "a".to_owned() },
            ),
            (
                "this node has failed: the leader contradicts entries that this node has committed: a",
                Condition::Diverged,
            ),
            ("DATA_DIR d belongs to a lock node, this is a cache node", Condition::Other),
        ] {
            assert_eq!(parse_exit_reason(why).condition, condition, "{why}");
        }
    }

    #[test]
    fn texts_that_released_doctors_parse_are_unchanged() {
        assert_eq!(format_state_mismatch("a", 9), "its state differs from that of a after entry 9");
        let member = "a".to_owned();
        assert_eq!(
            parse_condition(&format_state_mismatch("a", 9)),
            Condition::StateDiffers { member }
        );
        assert_eq!(format_exit_notice(4, "why"), "it ended 4 s ago: why");
        assert_eq!(
            parse_exit_notice("refused; it ended 4 s ago: why"),
            Some((4_000, "why".into()))
        );
        for (one, text) in [
            (LookUp::Took(3), "the look-up of the name took 3 ms"),
            (LookUp::Running(3), "the look-up of the name has no answer after 3 ms"),
            (LookUp::Failed(3, "x".into()), "the look-up of the name failed after 3 ms (x)"),
        ] {
            assert_eq!(format_dns_lookup(&one), text);
            assert_eq!(parse_dns_lookup(&format!("lock node a; {text}")), Some(one));
        }
    }

    #[test]
    fn fix_kinds_are_inferred_from_advice_of_released_nodes() {
        assert_eq!(
            parse_fix("correct that setting, and restart it"),
            Fix::restart("correct that setting")
        );
        assert_eq!(parse_fix("raise MAX_CLIENTS, or stop it").kind, FixKind::Restart);
        assert_eq!(parse_fix("free space on the disk of its DATA_DIR").kind, FixKind::Complete);
        let text = format!("redis-cli CONFIG SET appendonly yes{PERSIST}");
        let name = "appendonly".to_owned();
        let value = "yes".to_owned();
        assert_eq!(parse_fix(&text).kind, FixKind::RedisSetting { name, value });
        assert_eq!(parse_fix(&text).to_string(), text);
    }
}
