//! Checks that README.md and the tables in the manual agree with the programs.

use std::fs;
use std::path::Path;

use dsync_core::config::Key;
use dsync_harness::source::{pages, root};

use super::transcript::{Terminal, read};

/// Concatenates the pages for users, turning the title of each page into a section heading.
fn user_pages() -> String {
    let all = ["docs/reference", "docs/start", "docs/use"]
        .into_iter()
        .flat_map(pages)
        .chain(["README.md".to_owned()]);
    all.flat_map(|page| ["\n#".to_owned(), read(&page)]).collect()
}

#[test]
fn dsd_demo_succeeds_matches_the_readme_and_leaves_no_files() {
    let terminal = Terminal::new();
    let (code, said) = terminal.run(&format!("TMPDIR={} dsd demo", terminal.folder().display()));
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("All 12 steps succeeded"), "{said}");
    let left: Vec<_> = fs::read_dir(terminal.folder()).unwrap().map(|e| e.unwrap()).collect();
    assert_eq!(left.len(), 1, "nothing but envs/ is there: {left:?}");
    let readme = read("README.md");
    let excerpt = readme.split("```").find(|block| block.starts_with("text\n5. ")).unwrap();
    for line in excerpt.lines().skip(1) {
        // Compare only lines without digits, because node names and measurements vary between runs.
        let what = line.trim().split("   ").next().unwrap();
        if !what.contains(|c: char| c.is_ascii_digit()) {
            assert!(said.contains(what), "the demo does not print {what:?}\n{said}");
        }
    }
}

/// Returns the table rows in the section that starts with `heading`.
fn table_rows(readme: &str, heading: &str) -> Vec<Vec<String>> {
    let section = readme.split("\n## ").find(|s| s.starts_with(heading)).unwrap();
    section
        .lines()
        .filter(|line| line.starts_with('|'))
        .skip(2)
        .map(|line| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect())
        .collect()
}

/// Returns the parts of `text` that are in backticks.
pub(super) fn inline_code_spans(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

#[test]
fn the_configuration_table_matches_the_keys_and_defaults_of_dsd() {
    let rows = table_rows(&user_pages(), "Configuration");
    let keys: Vec<&str> = rows.iter().map(|row| row[0].trim_matches('`')).collect();
    assert_eq!(keys, Key::ALL.map(Key::name), "keys, in order");
    let set = "NODE_ID=n NODE_TYPE=lock NODE_PORT=4001 dsd --print-config";
    let (code, said) = Terminal::new().run(set);
    assert_eq!(code, 0, "{said}");
    for row in &rows {
        let key = row[0].trim_matches('`');
        let line = said.lines().find(|line| line.split(' ').next() == Some(key)).unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        let default = match row[1].as_str() {
            "none" => "",
            "–" => continue,
            text => text.trim_matches('`'),
        };
        let default = default.replace("NODE_TYPE", "lock").replace("NODE_ID", "n");
        let default = default.replace("NODE_HOST", "127.0.0.1").replace("NODE_PORT", "4001");
        let value = if words.len() == 3 { words[1] } else { "" };
        assert_eq!((key, value), (key, default.as_str()), "{line}");
    }
}

/// Returns the leading words of a command, up to its first placeholder or flag.
pub(super) fn command_name(words: &[&str]) -> String {
    let is_name = |w: &&&str| w.starts_with(|c: char| c.is_ascii_lowercase());
    words.iter().take_while(is_name).copied().collect::<Vec<_>>().join(" ")
}

pub(super) fn subcommands(terminal: &Terminal, of: &str) -> Vec<String> {
    let (code, help) = terminal.run(&format!("dsctl {of} --help"));
    assert_eq!(code, 0, "{help}");
    let Some(list) = help.split("\nCommands:\n").nth(1) else { return Vec::new() };
    list.lines()
        .take_while(|line| line.starts_with("  "))
        // Skip the continuation lines of long descriptions.
        .filter(|line| !line.starts_with("   "))
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

#[test]
fn files_and_scripts_mentioned_in_the_docs_exist() {
    let readme = user_pages();
    for path in inline_code_spans(&readme).into_iter().filter(|q| is_path(q)) {
        assert!(root().join(path).exists(), "README names {path}");
    }
    for script in ["tests/run", "tests/bench"] {
        assert!(readme.contains(script) && is_executable(&root().join(script)), "{script}");
    }
}

fn is_path(quoted: &str) -> bool {
    let ending = Path::new(quoted).extension().and_then(|e| e.to_str());
    matches!(ending, Some("rs" | "env"))
}

fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(path).is_ok_and(|m| m.permissions().mode() & 0o100 != 0)
}

/// The README should take a minute to read. Longer explanations belong in the manual.
#[test]
fn the_readme_is_short() {
    let bytes = read("README.md").len();
    assert!(bytes <= 7_000, "{bytes} bytes");
}
