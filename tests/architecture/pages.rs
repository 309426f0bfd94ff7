//! Checks that the files and functions that the documentation names exist, and that its links
//! resolve.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use dsync_harness::source::{pages, root};

/// Maximum size of ARCHITECTURE.md, which must stay a short overview.
const MAP_BYTES_MAX: usize = 11_000;

fn read(page: &str) -> String {
    fs::read_to_string(root().join(page)).unwrap()
}

fn all_pages() -> Vec<String> {
    let at_the_top =
        ["README.md", "ARCHITECTURE.md", "SECURITY.md", "CHANGELOG.md", "CONTRIBUTING.md"]
            .map(str::to_owned);
    let elsewhere =
        ["examples/README.md", "shared/python/README.md", "tests/README.md"].map(str::to_owned);
    at_the_top.into_iter().chain(elsewhere).chain(pages("docs")).collect()
}

/// Returns the lines that are outside code blocks.
fn prose(text: &str) -> Vec<&str> {
    let mut inside = false;
    let mut is_prose = |line: &&str| {
        let fence = line.starts_with("```");
        inside ^= fence;
        !fence && !inside
    };
    text.lines().filter(|line| is_prose(line)).collect()
}

/// Returns each span in backquotes, with the text that follows it up to the next span.
fn backquoted_spans(line: &str) -> Vec<(&str, &str)> {
    let parts: Vec<&str> = line.split('`').skip(1).collect();
    parts.as_chunks().0.iter().map(|&[span, behind]| (span, behind)).collect()
}

fn is_source_path(word: &str) -> bool {
    let rooted = ["shared/", "daemon/", "cli/", "tests/"].iter().any(|p| word.starts_with(p));
    rooted && !word.contains(['*', '{', ' ', '<', '-'])
}

#[test]
fn architecture_md_mentions_the_main_crates_and_stays_short() {
    let text = read("ARCHITECTURE.md");
    for word in
        ["shared/core", "shared/rpc", "daemon", "cli", "tests", "dsync-core", "dsd", "dsctl"]
    {
        assert!(text.contains(word), "ARCHITECTURE.md does not mention {word}");
    }
    assert!(text.len() <= MAP_BYTES_MAX, "ARCHITECTURE.md has {} bytes", text.len());
}

/// Every path that starts with a crate's folder must exist. A name in parentheses after it, as in
/// `cli/src/exit.rs` (`of`), must be a function in that file.
#[test]
fn named_files_and_functions_exist() {
    let mut functions = 0;
    for page in all_pages() {
        let text = read(&page);
        for line in prose(&text) {
            let words = backquoted_spans(line);
            for (at, (path, behind)) in words.iter().enumerate() {
                if !is_source_path(path) {
                    continue;
                }
                let file = root().join(path.trim_end_matches('/'));
                assert!(file.exists(), "{page} names {path}, which does not exist");
                let Some((name, _)) = words.get(at + 1).filter(|_| *behind == " (") else {
                    continue;
                };
                let code = fs::read_to_string(file).unwrap();
                let declared = ["fn ", "function "].map(|what| format!("{what}{name}"));
                let is_there = declared.iter().any(|text| code.contains(text));
                assert!(is_there, "{page}: {path} has no function {name}");
                functions += 1;
            }
        }
    }
    assert!(functions > 5, "only {functions} functions were found");
}

/// The tour links to code as ``[`name`](file.rs)``.
#[test]
fn names_in_the_tour_exist_in_the_files_that_they_link_to() {
    let text = read("docs/contribute/internals.md");
    let mut seen = 0;
    for (name, behind) in prose(&text).into_iter().flat_map(backquoted_spans) {
        let link = behind.strip_prefix("](").and_then(|rest| rest.split_once(".rs)"));
        let Some((file, _)) = link.filter(|_| !name.contains(['/', '.'])) else { continue };
        let code = read(&format!("docs/contribute/{file}.rs"));
        let mut words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
        let name = name.rsplit("::").next().unwrap();
        assert!(words.any(|word| word == name), "{file}.rs has no {name}");
        seen += 1;
    }
    assert!(seen > 30, "only {seen} names were found");
}

/// In a table of ARCHITECTURE.md that is headed by a folder, paths are relative to that folder or
/// to the folder of their row.
#[test]
fn paths_in_the_tables_of_architecture_md_exist() {
    let text = read("ARCHITECTURE.md");
    let mut folder = None;
    let mut seen = 0;
    for line in prose(&text) {
        if let Some(rest) = line.strip_prefix("**`") {
            folder = rest.strip_suffix("`**").map(|path| root().join(path));
        }
        let Some(folder) = folder.as_ref().filter(|_| line.starts_with("| `")) else { continue };
        let first = line.split('|').nth(1).unwrap();
        let rows: Vec<&str> = backquoted_spans(first).into_iter().map(|(path, _)| path).collect();
        for (path, _) in backquoted_spans(line) {
            let is_path = path.contains('/') || Path::new(path).extension().is_some();
            if !is_path && !rows.contains(&path) {
                continue;
            }
            let below = rows.iter().any(|row| folder.join(row).join(path).exists());
            let is_there = below || folder.join(path).exists();
            assert!(is_there, "ARCHITECTURE.md: there is no {path} in {}", folder.display());
            seen += 1;
        }
    }
    assert!(seen > 40, "only {seen} paths were found");
}

#[test]
fn the_index_lists_every_page() {
    let index = read("docs/README.md");
    for page in pages("docs").iter().filter_map(|page| page.strip_prefix("docs/")) {
        assert!(
            page == "README.md" || index.contains(&format!("]({page})")),
            "the index lacks {page}"
        );
    }
}

#[test]
fn handwritten_pages_stay_within_the_size_limit() {
    for page in all_pages() {
        let text = read(&page);
        let is_generated = text.lines().take(3).any(|line| line.starts_with("Generated from"));
        assert!(is_generated || text.len() <= 16_000, "{page} has {} bytes", text.len());
    }
}

#[test]
fn doc_pages_referenced_in_source_code_exist() {
    let mut seen = 0;
    for source in super::sources().iter().filter(|source| !source.product.is_empty()) {
        let (text, _) = source.text.split_once("#[cfg(test)]").unwrap_or((&source.text, ""));
        for rest in text.split("docs/").skip(1) {
            let Some((page, _)) = rest.split_once(".md").filter(|(page, _)| !page.contains(' '))
            else {
                continue;
            };
            assert!(
                root().join(format!("docs/{page}.md")).exists(),
                "{} names {page}",
                source.path
            );
            seen += 1;
        }
    }
    assert!(seen > 15, "only {seen} were found");
}

/// Returns the link anchors of a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).into_iter().filter(|line| line.starts_with('#'));
    let is_kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let name = |line: &str| {
        let title: String = line.trim_start_matches('#').trim().chars().filter(is_kept).collect();
        title.to_lowercase().replace(' ', "-")
    };
    headings.map(name).collect()
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut seen = 0;
    for page in all_pages() {
        let text = read(&page);
        let prose = prose(&text).join("\n");
        let links = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("https://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let from = root().join(&page);
            let target = if path.is_empty() { from } else { from.with_file_name(path) };
            assert!(target.exists(), "{page} links to {link}");
            if !anchor.is_empty() {
                let known = anchors(&fs::read_to_string(target).unwrap());
                assert!(known.contains(anchor), "{page} links to {link}, among {known:?}");
            }
            seen += 1;
        }
    }
    assert!(seen > 40, "only {seen} links were found");
}

#[test]
fn markdown_helpers_extract_anchors_and_quoted_spans() {
    let text = "# A `b`, c\n```sh\n# no heading\n```\nsee `a/b.rs` (`run`) and `c`\n";
    assert_eq!(anchors(text), BTreeSet::from(["a-b-c".to_owned()]));
    let words = backquoted_spans(prose(text)[1]);
    assert_eq!(words, [("a/b.rs", " ("), ("run", ") and "), ("c", "")]);
}
