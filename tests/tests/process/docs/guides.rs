//! The tutorial and the guides to locks, queues and the cache: their commands print what they show.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;

use super::readme::subcommands;
use super::transcript::{Terminal, read, shown};

/// The pages on each role.
const REFERENCES: [&str; 3] =
    ["use/locks", "use/queues use/jobs use/workers use/schedules", "use/cache"];

/// The pages as one text, in which the title of each ends the section before it.
fn reference(pages: &str) -> String {
    pages.split(' ').flat_map(|page| ["\n#".to_owned(), read(&format!("docs/{page}.md"))]).collect()
}

#[test]
fn the_tutorial_goes_as_printed() {
    let mut terminal = Terminal::new();
    let mut started = BTreeSet::new();
    for shown in shown(&(read("docs/start/tutorial.md") + &read("docs/operate/monitoring.md"))) {
        let command = shown.command.as_str();
        // The test itself starts what runs in the background, in order to give it free ports.
        let nodes = if let Some(each) = command.strip_prefix("for n in 1 2 3; do ") {
            let each = each.strip_suffix(" & done").unwrap();
            ["1", "2", "3"].map(|n| each.replace("$n", n)).to_vec()
        } else if command.starts_with("redis-server ") {
            terminal.start_redis();
            continue;
        } else if let Some(one) = command.strip_suffix(" &") {
            vec![one.to_owned()]
        } else {
            terminal.check(&shown);
            continue;
        };
        for node in nodes {
            terminal.start_node(&node);
            started.insert(node);
        }
    }
    assert_eq!(started.len(), 9, "three nodes of each role; restarts use the same command");
}

#[test]
fn the_readme_goes_as_printed() {
    let mut terminal = Terminal::new();
    terminal.start_dev();
    let all = shown(&read("README.md"));
    assert_eq!(all.len(), 3, "a lock, a job and the doctor");
    for shown in &all {
        terminal.check(shown);
    }
}

/// No reference touches the data of another, so they share a cluster and run side by side.
#[test]
fn the_references_go_as_printed_with_dsd_dev() {
    let mut terminal = Terminal::new();
    terminal.start_dev();
    std::thread::scope(|scope| {
        for page in REFERENCES {
            let terminal = &terminal;
            let all = shown(&reference(page));
            assert!(all.len() > 5, "{page} has examples");
            scope.spawn(move || all.iter().for_each(|shown| terminal.check(shown)));
        }
    });
}

/// All commands that begin with these words.
pub(super) fn commands(terminal: &Terminal, words: &str) -> Vec<String> {
    let below = subcommands(terminal, words);
    if below.is_empty() {
        return vec![words.to_owned()];
    }
    below.iter().flat_map(|word| commands(terminal, &format!("{words} {word}"))).collect()
}

/// The short and long flags of a command, without the global ones.
pub(super) fn flags_in_help(help: &str) -> BTreeSet<String> {
    let own = help.split("\nGlobal options:").next().unwrap();
    let declares = |line: &&str| line.starts_with("  -") || line.starts_with("      --");
    let words = own.lines().filter(declares).flat_map(|line| {
        line.split([' ', ',']).filter(|word| !word.is_empty()).take_while(|w| w.starts_with('-'))
    });
    words.filter(|flag| !matches!(*flag, "-h" | "--help")).map(str::to_owned).collect()
}
