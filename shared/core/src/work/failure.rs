//! Extracts the one-line error summary by which dead jobs are listed and grouped.
//!
//! Workers format errors like commit messages: a summary line, a blank line, then the details. For
//! other text, such as a program's output, the summary line is chosen heuristically.

use crate::logs::mask;
use crate::queue::JobView;
use crate::text::abridged;

/// Maximum size of a summary.
const SUMMARY_MAX: usize = 240;
/// Prefixes of the boilerplate lines that Node.js and our Django backend add to a failure.
const TRAILERS: [&str; 3] = ["Node.js v", "(Use `node ", "ran from 2"];

/// Returns the one-line summary of an error.
pub fn summary(error: &str) -> String {
    let stated = error.split_once("\n\n").map(|(first, _)| first);
    most_relevant_error_line(
        stated.filter(|line| !line.contains('\n') && !line.trim().is_empty()).unwrap_or(error),
    )
}

/// Returns the summary with passwords masked. Masking comes first, because truncation could remove
/// the text that identifies a password.
pub(super) fn masked_summary(error: &str) -> String {
    summary(&error.lines().map(mask).collect::<Vec<_>>().join("\n"))
}

/// Returns the text to store when there is no memory for a full error: its class, if it has one.
/// The result must be the same for many errors, so that they share one copy.
pub(crate) fn class_only(error: &str) -> String {
    const CLASS_MAX: usize = 80;
    const NOTE: &str = "text not stored: memory was full";
    let line = summary(error);
    let is_class = |class: &&str| {
        (1..=CLASS_MAX).contains(&class.len())
            && class.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c))
            && class.chars().any(|c| c.is_ascii_uppercase())
            && class.chars().filter(char::is_ascii_digit).count() <= 3
    };
    // The Django backend reads the class back from a first line of this form.
    if let Some(class) = error.split_once(":\n").map(|(class, _)| class).filter(is_class) {
        return format!("{class}:\n{NOTE}");
    }
    let class = line.split(':').next().filter(is_class);
    class.map_or_else(|| NOTE.to_owned(), |class| format!("{class}: {NOTE}"))
}

/// Returns the summary of a job's last error, if there is one.
pub fn last_error_summary(job: &JobView) -> Option<String> {
    job.errors.last().map(|error| summary(error)).filter(|line| !line.is_empty())
}

/// Returns the last line that names an error. Falls back to the last line that is not a stack
/// frame, and then to the whole text.
pub fn most_relevant_error_line(output: &str) -> String {
    let output = without_colours(output);
    let is_no_frame =
        |line: &&str| !line.starts_with([' ', '\t', '#']) && line.contains(char::is_alphabetic);
    // Strip the box that Python draws around an exception group.
    let unboxed = output.lines().map(|line| line.trim_start().strip_prefix("| ").unwrap_or(line));
    let mut lines =
        unboxed.filter(is_no_frame).filter(|line| !TRAILERS.iter().any(|it| line.starts_with(it)));
    let line =
        lines.clone().rfind(|line| looks_like_error_line(line)).or_else(|| lines.next_back());
    abridged(&line.unwrap_or(&output).split_whitespace().collect::<Vec<_>>().join(" "), SUMMARY_MAX)
}

/// Returns whether the line looks like `TypeError: …`, `PHP Fatal error: …`, `app.NotFound: …` or
/// `… (RuntimeError)`.
fn looks_like_error_line(line: &str) -> bool {
    const MARKS: [&str; 7] =
        ["error: ", "error [", "error)", "exception:", "fatal:", "panic:", "panicked at"];
    let class = line.split(':').next().unwrap_or_default();
    let name = class.rsplit('.').next().unwrap_or_default();
    let is_class = class.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c))
        && name.starts_with(char::is_uppercase)
        && name.contains(char::is_lowercase)
        && (name != class || class != line && name.matches(char::is_uppercase).count() > 1);
    let lower = line.to_ascii_lowercase();
    is_class || MARKS.iter().any(|mark| lower.contains(mark))
}

fn without_colours(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().into_iter();
    first.chain(parts.map(|part| part.split_once('m').map_or(part, |(_, rest)| rest))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_line_is_extracted_from_stack_traces_of_common_runtimes() {
        for (before, cause, after) in [
            (
                "/a.js:1\nthrow new Error('x')\n^\n\n",
                "TypeError: no user",
                "\n    at f (/a.js:1:7)\n\nNode.js v20.20.2",
            ),
            (
                "",
                "PHP Fatal error: Uncaught Gone: no user in /a.php:3",
                "\nStack trace:\n#0 {main}\n  thrown in /a.php",
            ),
            (
                "Traceback:\n  File\n",
                "sqlalchemy.exc.IntegrityError: twice",
                "\n[SQL: INSERT]\n(Background on this error at: x)",
            ),
            (
                "KeyError: 1\n\nDuring handling of the above exception, another exception occurred:\n",
                "app.Gone: 1",
                "",
            ),
            ("", "a.rb:1:in `f': no user (RuntimeError)", "\n\tfrom a.rb:2"),
            (
                "java.lang.RuntimeException: x\n\tat A\n",
                "Caused by: java.io.IOException: full",
                "\n\tat B",
            ),
            ("", "panic: no user", "\n\ngoroutine 1 [running]:\nmain.main()\nexit status 2"),
            ("throw x\n^\n", "declined", "\n(Use `node --trace-uncaught ...`)\n\nNode.js v20.20.2"),
            ("+ Exception Group Traceback:\n    | ", "ValueError: x", "\n    +---"),
            ("", "pydantic.ValidationError: 1 error", "\nUserId\n  Field required"),
            (
                "",
                "its process ended with KILL",
                "\nran from 2027-01-01T17:50:43Z to 2027-01-01T17:50:44Z",
            ),
            ("ERROR:root:earlier\n", "no space left", "\n"),
        ] {
            assert_eq!(most_relevant_error_line(&format!("{before}{cause}{after}")), cause);
        }
        assert_eq!(most_relevant_error_line("\x1b[31mno   user\x1b[0m"), "no user");
    }

    #[test]
    fn class_only_keeps_the_error_class_and_drops_job_specific_text() {
        let kept = |error| class_only(error).replace("text not stored: memory was full", "…");
        assert_eq!(kept("app.Http404: order 17\n\nTraceback"), "app.Http404: …");
        assert_eq!(kept("builtins.KeyError:\nran from 2027\nKeyError: 1"), "builtins.KeyError:\n…");
        assert_eq!(["order 17 failed", "A1234: gone", ""].map(kept), ["…"; 3]);
    }

    #[test]
    fn explicit_summary_line_takes_precedence_over_the_heuristic() {
        assert_eq!(summary("the card was declined\n\nTypeError: x"), "the card was declined");
        assert_eq!(summary("Traceback:\n  File\n\nTypeError: x"), "TypeError: x");
    }
}
