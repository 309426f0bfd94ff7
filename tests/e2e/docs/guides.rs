//! Checks that the commands in the tutorial and the guides print the output shown there.

use std::collections::BTreeSet;

use super::readme::subcommands;
use super::transcript::{Terminal, parse_console_blocks, read};

/// The guide pages for each role, separated by spaces.
const REFERENCES: [&str; 3] =
    ["use/locks", "use/queues use/jobs use/workers use/schedules", "use/cache"];

/// Concatenates the pages, so that the title of each page ends the preceding section.
fn concatenate_pages(pages: &str) -> String {
    pages.split(' ').flat_map(|page| ["\n#".to_owned(), read(&format!("docs/{page}.md"))]).collect()
}

#[test]
fn the_tutorial_commands_print_the_documented_output() {
    let mut terminal = Terminal::new();
    let mut started = BTreeSet::new();
    for shown in parse_console_blocks(
        &(read("docs/start/tutorial.md") + &read("docs/operate/monitoring.md")),
    ) {
        let command = shown.command.as_str();
        // The test itself starts what runs in the background, in order to give it free ports.
        let nodes = if let Some(each) = command.strip_prefix("for n in 1 2 3; do ") {
            let each = each.strip_suffix(" & done").unwrap();
            ["1", "2", "3"].map(|n| each.replace("$n", n)).to_vec()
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
    assert_eq!(started.len(), 3, "three nodes with all roles; restarts use the same command");
}

#[test]
fn the_readme_commands_print_the_documented_output() {
    let mut terminal = Terminal::new();
    terminal.start_dev();
    let all = parse_console_blocks(&read("README.md"));
    assert_eq!(all.len(), 3, "a lock, a job and the doctor");
    for shown in &all {
        terminal.check(shown);
    }
}

/// The guides use separate data, so they share one cluster and run concurrently.
#[test]
fn the_guide_commands_print_the_documented_output_with_dsd_dev() {
    let mut terminal = Terminal::new();
    terminal.start_dev();
    std::thread::scope(|scope| {
        for page in REFERENCES {
            let terminal = &terminal;
            let all = parse_console_blocks(&concatenate_pages(page));
            assert!(all.len() > 5, "{page} has examples");
            scope.spawn(move || all.iter().for_each(|shown| terminal.check(shown)));
        }
    });
}

/// Returns all complete `dsctl` commands that begin with `words`.
pub(super) fn leaf_commands(terminal: &Terminal, words: &str) -> Vec<String> {
    let below = subcommands(terminal, words);
    if below.is_empty() {
        return vec![words.to_owned()];
    }
    below.iter().flat_map(|word| leaf_commands(terminal, &format!("{words} {word}"))).collect()
}

/// Returns the short and long flags in a command's help text, without the global ones.
pub(super) fn flags_in_help(help: &str) -> BTreeSet<String> {
    let own = help.split("\nGlobal options:").next().unwrap();
    let declares = |line: &&str| line.starts_with("  -") || line.starts_with("      --");
    let words = own.lines().filter(declares).flat_map(|line| {
        line.split([' ', ',']).filter(|word| !word.is_empty()).take_while(|w| w.starts_with('-'))
    });
    words.filter(|flag| !matches!(*flag, "-h" | "--help")).map(str::to_owned).collect()
}
