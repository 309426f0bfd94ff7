//! Patterns of `.dockerignore`.

/// True if the file is not sent to the engine. The last pattern that matches the file or a parent
/// folder decides; a pattern with `!` includes it again. A folder exists if any of its files is
/// included.
///
/// # Source
/// The Dockerfile reference, ".dockerignore file".
pub fn is_ignored(patterns: &str, path: &str) -> bool {
    let path = path.trim_start_matches("./").trim_matches('/');
    if matches!(path, "" | ".") {
        // `COPY . .` takes whatever the patterns leave.
        return false;
    }
    let mut ignored = false;
    let mut again = false;
    for line in patterns.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (takes_in, pattern) = match line.strip_prefix('!') {
            Some(pattern) => (true, pattern),
            None => (false, line),
        };
        let pattern = pattern.trim_start_matches("./").trim_matches('/');
        if matches_path_or_parent(pattern, path) {
            ignored = !takes_in;
        }
        again |= takes_in && pattern.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'));
    }
    ignored && !again
}

/// True if the pattern matches the path or a parent folder.
fn matches_path_or_parent(pattern: &str, path: &str) -> bool {
    let wanted: Vec<&str> = pattern.split('/').collect();
    let parts: Vec<&str> = path.split('/').collect();
    (1..=parts.len())
        .any(|upto| parts.get(..upto).is_some_and(|head| matches_segments(&wanted, head)))
}

fn matches_segments(pattern: &[&str], parts: &[&str]) -> bool {
    matches_with_wildcards(pattern, parts, |one| *one == "**", |one, part| matches_glob(one, part))
}

/// Matches with `*` for any text and `?` for one character.
fn matches_glob(pattern: &str, text: &str) -> bool {
    let (pattern, text): (Vec<char>, Vec<char>) =
        (pattern.chars().collect(), text.chars().collect());
    matches_with_wildcards(&pattern, &text, |one| *one == '*', |one, c| one == c || *one == '?')
}

/// Returns whether `pattern` matches the whole of `all`. Pattern items for which `many` is true
/// match any number of items. The others match exactly one, compared with `same`.
///
/// Backtracking only returns to the last wildcard, because retrying an earlier one cannot find
/// another match. The running time is therefore at most the product of both lengths.
fn matches_with_wildcards<P, T>(
    pattern: &[P],
    all: &[T],
    many: impl Fn(&P) -> bool,
    same: impl Fn(&P, &T) -> bool,
) -> bool {
    let (mut next, mut at) = (0, 0);
    let mut again = None;
    while let Some(one) = all.get(at) {
        match pattern.get(next) {
            Some(wanted) if many(wanted) => {
                next += 1;
                again = Some((next, at));
            }
            Some(wanted) if same(wanted, one) => (next, at) = (next + 1, at + 1),
            _ => {
                let Some((after, from)) = again else { return false };
                (next, at) = (after, from + 1);
                again = Some((next, at));
            }
        }
    }
    pattern.iter().skip(next).all(many)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_the_dockerfile_reference() {
        for (patterns, path, ignored) in [
            ("target", "target", true),
            ("target", "target/release/x", true),
            ("target", "src/target", false),
            ("**/target", "src/target", true),
            ("*.md", "README.md", true),
            ("*.md", "docs/a.md", false),
            ("*.md\n!README.md", "README.md", false),
            ("*\n!shared\n!Cargo.toml", "shared/core/src/lib.rs", false),
            ("*\n!shared", "daemon", true),
            ("*\n!tests/Cargo.toml", "tests/Cargo.toml", false),
            ("*\n!tests/Cargo.toml", "tests", false),
            ("*\n!tests/Cargo.toml", "test", true),
            ("*\n!src", ".", false),
            ("*\n!src", "./", false),
            ("# all\n\n/a?c", "abc", true),
            ("", "x", false),
            ("a/**", "a/b/c", true),
            ("**/b/**/d", "a/b/c/b/d", true),
            ("*ab*ab?", "xabab", false),
            ("*ab*ab?", "ababxabc", true),
        ] {
            assert_eq!(is_ignored(patterns, path), ignored, "{patterns:?} {path}");
        }
    }

    /// A matcher that backtracks over every `*` would take exponential time on these inputs.
    #[test]
    fn many_wildcards_do_not_cause_exponential_backtracking() {
        assert!(!is_ignored(&"*a".repeat(60), &format!("{}b", "a".repeat(200))));
        assert!(!is_ignored(&format!("{}c", "**/a/".repeat(60)), &"a/".repeat(200)));
    }
}
