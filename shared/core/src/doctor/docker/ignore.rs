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
        if covers(pattern, path) {
            ignored = !takes_in;
        }
        again |= takes_in && pattern.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'));
    }
    ignored && !again
}

/// True if the pattern matches the path or a parent folder.
fn covers(pattern: &str, path: &str) -> bool {
    let wanted: Vec<&str> = pattern.split('/').collect();
    let parts: Vec<&str> = path.split('/').collect();
    (1..=parts.len()).any(|upto| parts.get(..upto).is_some_and(|head| matches(&wanted, head)))
}

fn matches(pattern: &[&str], parts: &[&str]) -> bool {
    fits(pattern, parts, |one| *one == "**", |one, part| word(one, part))
}

/// Matches with `*` for any text and `?` for one character.
fn word(pattern: &str, text: &str) -> bool {
    let (pattern, text): (Vec<char>, Vec<char>) =
        (pattern.chars().collect(), text.chars().collect());
    fits(&pattern, &text, |one| *one == '*', |one, c| one == c || *one == '?')
}

/// True if the pattern matches everything: `many` of its items match any number of items, the
/// others exactly one.
///
/// Only the last wildcard is ever tried again, because earlier ones could not use the skipped items
/// better. So the time is at most the product of both lengths.
fn fits<P, T>(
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
    fn patterns_as_the_reference_has_them() {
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

    /// One that tries each `*` with each other would never come back.
    #[test]
    fn many_stars_cost_little() {
        assert!(!is_ignored(&"*a".repeat(60), &format!("{}b", "a".repeat(200))));
        assert!(!is_ignored(&format!("{}c", "**/a/".repeat(60)), &"a/".repeat(200)));
    }
}
