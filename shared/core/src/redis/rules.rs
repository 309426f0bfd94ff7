//! Lets Lua scripts test format rules by name, as in `has(Rule.Name)`.
//!
//! The names are resolved before a script is loaded. Redis would rebuild a Lua table of rules on
//! every call, and a variable for each rule would count toward Lua's limits of 200 locals and 60
//! upvalues.

use crate::compat::format::{Format, Introduced as _, Rule};

const PREFIX: &str = "has(Rule.";

/// Replaces each test of a rule by a comparison with the rule's format. Unknown names are left as
/// they are.
pub(crate) fn resolve(script: &str) -> String {
    resolve_with(script, |name| Some(Rule::ALL.iter().find(|(known, _)| *known == name)?.1.since()))
}

fn resolve_with(script: &str, since: impl Fn(&str) -> Option<Format>) -> String {
    let resolve_one = |part: &str| {
        let (name, rest) = part.split_once(')')?;
        Some(format!("(format >= {}){rest}", since(name)?))
    };
    let mut parts = script.split(PREFIX);
    let mut resolved = parts.next().unwrap_or_default().to_owned();
    resolved.extend(parts.map(|part| resolve_one(part).unwrap_or_else(|| [PREFIX, part].concat())));
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::fence::FENCE;
    use crate::{cache, queue};

    #[test]
    fn rule_names_resolve_to_their_formats() {
        let since = |name: &str| (name == "Next").then_some(Format(8));
        assert_eq!(
            resolve_with("if not has(Rule.Next) or has(Rule.Typo) then", since),
            "if not (format >= 8) or has(Rule.Typo) then"
        );
    }

    #[test]
    fn no_script_has_an_unresolved_rule() {
        let scripts = [
            queue::redis::COMMANDS.as_str(),
            queue::redis::READS,
            queue::redis::MEMBERS,
            queue::redis::BACKUP,
            cache::import::layout::SCRIPT,
            FENCE,
        ];
        for line in scripts.into_iter().flat_map(str::lines) {
            assert!(!line.contains("Rule."), "unknown rule, or the script skips `resolve`: {line}");
        }
    }
}
