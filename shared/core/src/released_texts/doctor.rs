//! The problems and exit reasons of released nodes, which send only texts.
//!
//! Released doctors read the same phrases in what today's nodes say. So the public constants here stay word for
//! word, and so do the phrases of [`dial_class`].

use crate::config::Key;
use crate::doctor::{
    About, Condition, Departure, DialClass, ExitReport, Explanation, Fix, FixKind, LookUp,
    NOT_SERVING, NodeProblem, NodeReport, Problem, RedisObservation, SelfReport,
};
use crate::error::Fault;
use crate::redis::errors::KnownError;

/// Between what is wrong and its fix, in a message.
pub const BEFORE_FIX: &str = "; fix: ";
/// Follows a `CONFIG SET`, which a restart of Redis undoes.
pub const PERSIST: &str = ", and the same in redis.conf or on its command line";
/// The whole reason of [`Condition::Stopped`], in a notice to other nodes.
pub const STOPPED: &str = "it was stopped";
/// Begins the reason of [`Condition::CannotListen`].
pub const CANNOT_LISTEN: &str = "cannot listen on";
/// In the reason of [`Condition::DataDirInUse`].
pub const IN_USE: &str = "is in use by another process";
/// Precedes the quoted name in the reason of [`Condition::DataDirOfNode`].
pub const BELONGS_TO: &str = "belongs to node ";
/// Begins the reason of [`Condition::Diverged`].
pub const CONTRADICTED: &str = "the leader contradicts entries that this node has committed";
/// Ends the detail of an examination of Redis if it does not sync its file.
pub const UNSYNCED: &str = "; appendfsync no";
/// Follows the version of a server that is a Valkey.
pub const VALKEY: &str = " (Valkey)";
/// Begins the line that may follow the reason in the log.
pub const NO_ENV_FILE: &str = "no --env-file";
/// Begins the line with the fix of a refused setting.
pub const FIX_IN_LIST: &str = "fix: ";
/// In the message of a node that does not use the store of another one.
pub const OTHER_STORE: &str = "another store";
/// In the message of a node whose name another one has.
pub const UNIQUE_NODE_ID: &str = "unique NODE_ID";
/// Begins the problem of a follower whose leader is silent. With these three, a node that serves is no finding.
pub const LEADER_SILENT: &str = "heard nothing";
/// Begins the problem of a leader whose majority is silent.
pub const MAJORITY_SILENT: &str = "leads, but";
/// The problem of a node without a leader.
pub const NO_LEADER: &str = "knows no leader";

const DIFFERS: (&str, &str) = ("its state differs from that of ", " after entry ");
const ENDED: (&str, &str) = ("it ended ", " s ago: ");
const LOOK_UP_TOOK: &str = "the look-up of the name took ";
const LOOK_UP_RUNNING: &str = "the look-up of the name has no answer after ";
const LOOK_UP_FAILED: &str = "the look-up of the name failed after ";

/// The message of [`Condition::StateDiffers`].
pub fn state_differs(member: &str, index: u64) -> String {
    format!("{}{member}{}{index}", DIFFERS.0, DIFFERS.1)
}

/// What follows the error of a connection to a node that has said why it ended.
pub fn ended(seconds_ago: u64, reason: &str) -> String {
    format!("{}{seconds_ago}{}{reason}", ENDED.0, ENDED.1)
}

/// Reads [`ended`]: the milliseconds since, and the reason.
pub fn ended_in(error: &str) -> Option<(u64, Explanation)> {
    let (ago, why) = error.split_once(ENDED.0)?.1.split_once(ENDED.1)?;
    Some((ago.parse::<u64>().ok()?.saturating_mul(1_000), exit_reason(why)))
}

/// What follows the detail of a dial.
pub fn look_up(look_up: &LookUp) -> String {
    match look_up {
        LookUp::Took(ms) => format!("{LOOK_UP_TOOK}{ms} ms"),
        LookUp::Running(ms) => format!("{LOOK_UP_RUNNING}{ms} ms"),
        LookUp::Failed(ms, why) => format!("{LOOK_UP_FAILED}{ms} ms ({why})"),
    }
}

/// Reads [`look_up`].
pub fn look_up_in(detail: &str) -> Option<LookUp> {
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

/// The class of a failed connection with these details; `None`: they do not show it.
pub fn dial_class(detail: &str) -> Option<DialClass> {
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

/// True if that Redis does not sync its append-only file.
pub fn is_unsynced(redis: &RedisObservation) -> bool {
    redis.detail.ends_with(UNSYNCED)
}

/// Why an examination has failed whose class does not tell. Its detail quotes Redis or the system.
pub fn examination_error(redis: &RedisObservation) -> KnownError {
    let in_our_words = super::redis_failure(&redis.detail).map(|failure| failure.kind);
    in_our_words.unwrap_or_else(|| KnownError::of(&redis.detail))
}

/// The version of that server, if it is a Valkey.
pub fn valkey_version(redis: &RedisObservation) -> Option<&str> {
    redis.version.as_deref()?.strip_suffix(VALKEY)
}

/// The words with which the advice in a message begins, in lower case.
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
fn cause_and_advice(message: &str) -> (&str, Option<&str>) {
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

/// The fix of a node that runs.
fn fix(text: &str) -> Fix {
    let restarts = ["; then restart it", ", and restart it"];
    if let Some(action) = restarts.iter().find_map(|words| text.strip_suffix(words)) {
        return Fix::restart(action);
    }
    if let Some(action) = text.strip_suffix(PERSIST)
        && let Some((_, setting)) = action.split_once("CONFIG SET ")
        && let Some((name, value)) = setting.split_once(' ')
    {
        let (name, value) = (name.to_owned(), value.to_owned());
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

fn condition(message: &str) -> Condition {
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
    } else if let Some(member) = differing_member(message) {
        Condition::StateDiffers { member: member.to_owned() }
    } else {
        Condition::Other
    }
}

/// A message of a node that runs.
pub fn explanation(message: &str) -> Explanation {
    let (summary, advice) = cause_and_advice(message);
    Explanation {
        message: message.to_owned(),
        summary: summary.to_owned(),
        condition: condition(message),
        fix: advice.map(fix),
    }
}

/// The reason of a node that has ended.
pub fn exit_reason(why: &str) -> Explanation {
    let fix = cause_and_advice(why).1.map(|advice| {
        if advice.contains("start ") {
            advice.into()
        } else {
            Fix::start(advice.trim_end_matches('.'))
        }
    });
    Explanation { fix, ..explanation(why) }
}

/// The report of a node that has ended.
pub fn exit(Departure { node, role, address, why, ms_ago }: Departure) -> ExitReport {
    ExitReport { node, role, address, ms_ago, reason: exit_reason(&why) }
}

/// Why a node of any version has ended, if that is the last thing in its log.
pub fn exit_in_log(log: &str) -> Option<Explanation> {
    let is_part = |line: &&str| ["dsd: ", " ", "warning: "].iter().any(|it| line.starts_with(it));
    let lines = log.lines().rev().take_while(is_part);
    let mut lines: Vec<&str> = lines.filter(|line| !line.contains(NO_ENV_FILE)).collect();
    // Earlier starts have left the same lines.
    lines.truncate(lines.iter().position(|line| line.starts_with("dsd: "))? + 1);
    let reason = lines.pop()?.strip_prefix("dsd: ")?;
    let after = |mark: &str| lines.iter().rev().find_map(|line| line.trim().strip_prefix(mark));
    Some(match after("1. ").zip(after(FIX_IN_LIST)) {
        Some((problem, fix)) => Explanation::new(problem)
            .leading_to("its configuration is not valid")
            .advise(Fix::start(fix)),
        None => exit_reason(reason),
    })
}

/// The layers above Redis only say that they depend on it.
fn from_redis_on(mut what: Explanation) -> Explanation {
    what.summary.drain(..what.summary.find(super::REDIS_AT).unwrap_or(0));
    what
}

/// The error of a probe through a node of format 3.
pub fn probe_fault(fault: crate::Fault) -> Fault {
    let advice = || cause_and_advice(&fault.message).1.map(str::to_owned);
    let (cause, hint) = (super::cause_of(&fault).map(Box::new), fault.hint.clone().or_else(advice));
    Fault { hint, cause, ..fault.into() }
}

/// A problem as a node of format 3 reports it.
fn reported_problem(problem: NodeProblem) -> Problem {
    let NodeProblem { check, about, is_failure, cause, fix: text, since_ms } = problem;
    let mut what = explanation(&cause);
    if !text.is_empty() {
        what.fix = Some(fix(&text));
    }
    if about == About::Store {
        what = from_redis_on(what);
        // Such a node takes its Redis for silent.
        let failure = super::redis_failure(&cause);
        if let Some(later) = failure.filter(|it| it.kind == KnownError::LaterFormat) {
            return Problem { since_ms, ..Problem::of_redis(&later, what) };
        }
        if text.starts_with("start Redis, or resume it") {
            what.condition = Condition::StoreSilent;
        }
    }
    Problem { check, about, is_failure, since_ms, what }
}

/// The report of a node of format 3.
pub fn report(report: SelfReport) -> NodeReport {
    NodeReport {
        supervisor: None,
        problems: report.problems.into_iter().map(reported_problem).collect(),
        exits: report.departures.into_iter().map(exit).collect(),
        ..NodeReport::default()
    }
}

/// The member with another state, if that is the problem in the status of a node.
pub fn differing_member(message: &str) -> Option<&str> {
    message.strip_prefix(DIFFERS.0)?.rsplit_once(DIFFERS.1).map(|(member, _)| member)
}

/// A problem in the status of a node.
pub fn problem(message: &str, is_serving: bool) -> Problem {
    let what = explanation(message);
    if message.contains(OTHER_STORE) {
        return Problem::other_store(what);
    }
    if message.contains(UNIQUE_NODE_ID) {
        return Problem::failure("DS-NET-006", what).about(About::Group);
    }
    if matches!(what.condition, Condition::StateDiffers { .. }) {
        return Problem::failure("DS-RAFT-015", what).about(About::Group);
    }
    if let Some(failure) = super::redis_failure(message) {
        return Problem::of_redis(&failure, from_redis_on(what));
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
            assert_eq!(cause_and_advice(message), (cause, advice));
        }
    }

    #[test]
    fn exit_reasons_of_released_nodes_get_their_conditions() {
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
            assert_eq!(exit_reason(why).condition, condition, "{why}");
        }
    }

    #[test]
    fn what_released_doctors_read_stays_word_for_word() {
        assert_eq!(state_differs("a", 9), "its state differs from that of a after entry 9");
        let member = "a".to_owned();
        assert_eq!(condition(&state_differs("a", 9)), Condition::StateDiffers { member });
        assert_eq!(ended(4, "why"), "it ended 4 s ago: why");
        assert_eq!(ended_in("refused; it ended 4 s ago: why"), Some((4_000, "why".into())));
        for (one, text) in [
            (LookUp::Took(3), "the look-up of the name took 3 ms"),
            (LookUp::Running(3), "the look-up of the name has no answer after 3 ms"),
            (LookUp::Failed(3, "x".into()), "the look-up of the name failed after 3 ms (x)"),
        ] {
            assert_eq!(look_up(&one), text);
            assert_eq!(look_up_in(&format!("lock node a; {text}")), Some(one));
        }
    }

    #[test]
    fn fixes_of_released_nodes_get_their_kinds() {
        assert_eq!(
            fix("correct that setting, and restart it"),
            Fix::restart("correct that setting")
        );
        assert_eq!(fix("raise MAX_CLIENTS, or stop it").kind, FixKind::Restart);
        assert_eq!(fix("free space on the disk of its DATA_DIR").kind, FixKind::Complete);
        let text = format!("redis-cli CONFIG SET appendonly yes{PERSIST}");
        let (name, value) = ("appendonly".to_owned(), "yes".to_owned());
        assert_eq!(fix(&text).kind, FixKind::RedisSetting { name, value });
        assert_eq!(fix(&text).to_string(), text);
    }
}
