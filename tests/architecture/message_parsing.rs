//! Checks that no decision depends on the text of a message. Only two modules parse messages, and
//! all other code decides by `Cause`.

use std::collections::BTreeSet;
use std::path::Path;

use dsync_harness::source::{Source, blank_test_items, blank_texts, root, sources};

/// The modules that may parse messages: exit messages in the log of a container, and the errors of
/// Redis.
const READERS: [&str; 2] = ["shared/doctor/src/exit_message", "shared/core/src/redis/errors"];

/// Other files that may search text: the path, the number of such lines, and what they search.
const OTHER_TEXTS: &[(&str, usize, &str)] = &[
    ("cli/src/access/ca.rs", 2, "the head of an HTTP response"),
    ("cli/src/debug/redact.rs", 1, "the error of a job, to hide all but its class"),
    ("cli/src/doctor/docker.rs", 2, "the output of docker"),
    ("cli/src/output_snapshots.rs", 1, "it is a test"),
    ("cli/src/queue/import.rs", 1, "errors of serde_json"),
    ("daemon/src/app/demo/fencing.rs", 1, "a value in the cache"),
    ("daemon/src/gateways/http/page/overview.rs", 1, "names of queues, for a search"),
    ("daemon/src/gateways/http/sqs/mod.rs", 1, "errors of serde_json"),
    (
        "daemon/src/gateways/node/redaction.rs",
        2,
        "the key of a setting, and the shared constants that start refusals for memory",
    ),
    ("daemon/src/raft/storage/identity/stored.rs", 1, "the first line of a file"),
    ("daemon/src/telemetry/metrics.rs", 1, "the reason in an event, which the recorded logs fix"),
    ("shared/doctor/src/docker/nodes.rs", 1, "which key a refused setting names"),
    ("shared/doctor/src/docker/oddities.rs", 1, "which path or key a finding names"),
    ("shared/core/src/queue/jobs_memory.rs", 2, "the cause of a dead letter, which is stored data"),
    ("shared/core/src/queue/outcome.rs", 1, "the error of an expired lease, which is stored data"),
    ("shared/core/src/queue/redis/decode.rs", 1, "an outcome that this file has just made"),
    ("shared/core/src/work/fixes.rs", 1, "the cause of a dead letter, which is stored data"),
    ("shared/core/src/work/refusals.rs", 1, "the quotes in a message, to hide a client's input"),
    ("shared/ops/src/cluster/formats.rs", 1, "whether a text would be shown twice"),
    ("shared/ops/src/doctor/report.rs", 3, "whether a text would be shown twice"),
    ("shared/ops/src/node/reply.rs", 1, "a refused connection, to shorten it for a table"),
    ("shared/ops/src/queue/reader.rs", 1, "errors of serde_json"),
    ("shared/rpc/src/client/retry.rs", 1, "whether a text would be shown twice"),
];

/// String methods that search for their argument.
const SEARCHES: [&str; 15] = [
    "contains",
    "starts_with",
    "ends_with",
    "strip_prefix",
    "strip_suffix",
    "trim_start_matches",
    "trim_end_matches",
    "find",
    "rfind",
    "split",
    "rsplit",
    "split_once",
    "rsplit_once",
    "match_indices",
    "replace",
];

/// Variable names and calls that indicate that a receiver is a message.
const MESSAGES: [&str; 12] = [
    "summary",
    "said",
    "to_lowercase()",
    "to_ascii_lowercase()",
    "message",
    "hint",
    "detail",
    "why",
    "problem",
    "cause",
    "fix",
    "to_string()",
];

fn is_identifier_char(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Returns whether `code` has a string literal of two or more words.
fn has_phrase(code: &str) -> bool {
    let is_word = |word: &&str| word.len() > 1 && word.chars().all(char::is_alphabetic);
    let words = |text: &str| {
        text.split(' ').map(|word| word.trim_end_matches([',', ':', ';'])).filter(is_word).count()
    };
    code.split('"').skip(1).step_by(2).any(|text| words(text) > 1)
}

/// Returns the file's text including its literals, with the same byte offsets as `source.product`.
fn with_literals(source: &Source) -> String {
    let pairs = source.product.chars().zip(source.text.chars());
    pairs.map(|(blank, own)| if blank.len_utf8() == own.len_utf8() { own } else { 'x' }).collect()
}

/// Returns the length of the expression at the start of `code`.
fn expression_length(code: &str, ends: &[char]) -> usize {
    let mut depth = 0;
    let end = code.find(|letter| {
        depth += i32::from(matches!(letter, '(' | '[')) - i32::from(matches!(letter, ')' | ']'));
        depth < 0 || depth == 0 && ends.contains(&letter)
    });
    end.unwrap_or(code.len())
}

/// Returns the names of a file's constants that hold phrases, each with whether it is visible to
/// other files.
fn phrase_constants(source: &Source) -> Vec<(String, bool)> {
    let code = &source.product;
    let text = with_literals(source);
    let constants = code.match_indices("const ").filter_map(|(at, word)| {
        let from = at + word.len();
        let item = &text[from..from + expression_length(&code[from..], &[';'])];
        let (name, _) = item.split_once(": &str").filter(|_| has_phrase(item))?;
        Some((name.to_owned(), code[..at].ends_with("pub ") || code[..at].ends_with(") ")))
    });
    constants.collect()
}

/// Returns the numbers of the lines that search a message, or that search for or compare with a
/// phrase.
fn text_matching_lines(source: &Source, shared: &BTreeSet<String>) -> BTreeSet<usize> {
    let code = &source.product;
    let text = with_literals(source);
    let own = phrase_constants(source);
    let is_constant = |name: &str| shared.contains(name) || own.iter().any(|(own, _)| own == name);
    let is_phrase = |from: usize, ends: &[char]| {
        let range = from..from + expression_length(&code[from..], ends);
        has_phrase(&text[range.clone()])
            || code[range].split(|letter| !is_identifier_char(letter)).any(is_constant)
    };
    let mut found = Vec::new();
    for search in SEARCHES {
        for (at, call) in code.match_indices(&format!(".{search}(")) {
            let receiver = code[..at].trim_end();
            let from = at + call.len();
            let mut before = MESSAGES.iter().filter_map(|name| receiver.strip_suffix(name));
            let is_message = before.any(|rest| !rest.ends_with(is_identifier_char));
            // Replacements and searches for a single character only change how a message is
            // displayed.
            let is_edit = search == "replace" || text[from..].starts_with('\'');
            found.extend((is_message && !is_edit || is_phrase(from, &[',', '|'])).then_some(at));
        }
    }
    for (at, sign) in code.match_indices("== ").chain(code.match_indices("!= ")) {
        let ends = [',', ';', '{', '}', '&', '|', '='];
        found.extend(is_phrase(at + sign.len(), &ends).then_some(at));
    }
    found.into_iter().map(|at| code[..at].matches('\n').count() + 1).collect()
}

#[test]
fn only_two_modules_match_on_message_text() {
    let sources = sources();
    let constants = sources.iter().flat_map(phrase_constants);
    let shared = constants.filter_map(|(name, is_shared)| is_shared.then_some(name)).collect();
    let mut found = Vec::new();
    for source in sources.iter().filter(|it| !READERS.iter().any(|own| it.path.starts_with(own))) {
        let other = OTHER_TEXTS.iter().find(|(path, ..)| *path == source.path);
        let lines = text_matching_lines(source, &shared);
        let allowed = other.map_or(0, |(_, count, _)| *count);
        if lines.len() != allowed {
            found.push(format!("{} reads texts in lines {lines:?}, not in {allowed}", source.path));
        }
    }
    assert!(found.is_empty(), "decide by a `Cause`:\n{}", found.join("\n"));
}

#[test]
fn the_scanner_detects_each_form_of_message_matching() {
    let count = |text: &str| {
        let text =
            format!("const GONE: &str = \"ä is gone\";\nconst MAGIC: &str = \"DS/\";\n{text}");
        let code = blank_texts(&text);
        let source = Source { path: String::new(), product: blank_test_items(&code), code, text };
        text_matching_lines(&source, &BTreeSet::from(["LEFT".to_owned()])).len()
    };
    for reading in [
        "fault.message.contains(\"stopping\")",
        "WORDS.iter().any(|word| why\n.contains(word))",
        "error.to_string().starts_with(begins)",
        "text.split_once(\" keys were deleted, then: \")",
        "line.contains(&format!(\"belongs to {node}\"))",
        "text.ends_with(texts::LEFT)",
        "if reason == GONE {}",
        "check.summary.contains(\"sentinel\")",
        "message.to_lowercase().contains(\"redis\")",
        "hint.as_deref() != Some(\"run it again\")",
    ] {
        assert_eq!(count(reading), 1, "{reading}");
    }
    for harmless in [
        "line.strip_prefix(MAGIC).ok_or(\"it is damaged\")",
        "if code == 3 { \"it is full\" }",
        "all.find(|one| one.check(\"two words\"))",
        "prefix.contains(name) // why.contains(GONE)",
        "#[cfg(test)]\nfn test() { why.contains(GONE) }",
    ] {
        assert_eq!(count(harmless), 0, "{harmless}");
    }
}

/// The Python client parses messages in one dedicated module, and the web page parses none.
#[test]
fn scripts_do_not_search_the_messages_of_nodes() {
    let mut found = Vec::new();
    for folder in ["shared/python/src", "daemon/page"] {
        find_text_matching_in_scripts(&root().join(folder), &mut found);
    }
    // The errors that are stored with a job have no `cause`.
    let (own, others): (Vec<_>, Vec<_>) =
        found.iter().partition(|place| place.contains("return job_error."));
    assert!(others.is_empty(), "decide by `cause`: {others:#?}");
    assert!(!own.is_empty(), "the test sees the reader");
}

fn find_text_matching_in_scripts(path: &Path, found: &mut Vec<String>) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            find_text_matching_in_scripts(&entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|kind| kind == "py" || kind == "js") {
        let searches = [".startswith(", ".endswith(", ".startsWith(", ".endsWith(", ".includes("];
        let searches = searches.into_iter().chain([".match(", ".search(", ".test(", " in str("]);
        for line in std::fs::read_to_string(path).unwrap().lines() {
            let is_of_message =
                ["detail", "hint", "message"].iter().any(|name| line.contains(name));
            let mut arguments = searches.clone().filter_map(|call| Some(line.split_once(call)?.1));
            let reads =
                |rest: &str| is_of_message || has_phrase(&rest[..expression_length(rest, &[])]);
            if !line.contains("parts.search(") && arguments.any(reads) {
                found.push(format!("{}: {line}", path.display()));
            }
        }
    }
}
