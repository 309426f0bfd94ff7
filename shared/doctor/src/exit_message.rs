//! Parses the message with which a node exited, for when only its text is left, as in the log of a
//! container.

use dsync_core::problem::phrases::{
    BEFORE_FIX, BELONGS_TO, CANNOT_LISTEN, CONTRADICTED, FIX_IN_LIST, IN_USE, NO_ENV_FILE,
};
use dsync_core::problem::{Condition, Explanation, Fix};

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

fn parse_condition(message: &str) -> Condition {
    let owner = || message.split_once(BELONGS_TO)?.1.strip_prefix('"')?.split_once('"');

    if message.contains(CONTRADICTED) {
        Condition::Diverged
    } else if message.contains(CANNOT_LISTEN) {
        Condition::CannotListen { is_in_use: message.contains("ddress already in use") }
    } else if message.contains(IN_USE) {
        Condition::DataDirInUse
    } else if let Some((node, _)) = owner() {
        Condition::DataDirOfNode { node: node.to_owned() }
    } else {
        Condition::Other
    }
}

/// Parses the message with which a node exited.
pub fn parse_exit_reason(message: &str) -> Explanation {
    let (summary, advice) = split_cause_and_advice(message);
    let fix = advice.map(|advice| {
        if advice.contains("start ") {
            advice.into()
        } else {
            Fix::start(advice.trim_end_matches('.'))
        }
    });
    Explanation {
        message: message.to_owned(),
        summary: summary.to_owned(),
        condition: parse_condition(message),
        fix,
    }
}

/// Returns the exit reason at the end of a node's log output, if there is one.
pub(super) fn parse_exit_reason_from_log(log: &str) -> Option<Explanation> {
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
    fn conditions_are_parsed_from_exit_messages() {
        for (why, condition) in [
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
}
