//! Detects panics in the output of our programs.

/// The panic messages of the standard library, of dsd's panic hook, and of a caught panic in a
/// handler.
const FORMS: [&str; 3] = ["panicked at", "panic: ", "a handler panicked"];

/// Returns the lines that report a panic.
pub fn panics(said: &str) -> Vec<&str> {
    said.lines().filter(|line| FORMS.iter().any(|form| line.contains(form))).collect()
}

/// Asserts that the output of the program `name` reports no panic.
pub fn assert_none(name: &str, said: &str) {
    let found = panics(said);
    assert!(found.is_empty(), "{name} panicked:\n{}", found.join("\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_panic_format_is_detected_and_other_lines_are_not() {
        for line in [
            "thread 'main' panicked at src/main.rs:1:1:",
            "2026-01-01T00:00:00Z ERROR dsd: panic: no seat place=\"daemon/src/app/run.rs:1:1\"",
            "{\"level\":\"ERROR\",\"message\":\"panic: no seat\"}",
            "2026-01-01T00:00:00Z ERROR dsd: a handler panicked: no seat what=\"lock\"",
        ] {
            assert_eq!(panics(&format!("one\n{line}\nthree")), [line]);
        }
        assert_eq!(panics("INFO listening\nINFO stopped"), [""; 0]);
    }
}
