//! Runs the command blocks of `docs/` unchanged against real nodes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, binaries, dsctl};
use dsync_harness::source::{pages, read_procedure_pages, root};

use super::readme::{command_name, inline_code_spans};

/// Marks a block that needs special setup, such as a broken node. The `manual` module runs these.
pub(super) const PROCEDURE_MARKER: &str = "<!-- test: ";
/// Top-level subcommands of `dsctl`, which tables mention without the program name.
const NOUNS: [&str; 8] = ["lock", "queue", "cache", "raft", "cluster", "node", "doctor", "bench"];

/// A block of commands, and the line before it.
pub(super) struct Block {
    pub(super) before: String,
    pub(super) commands: String,
}

/// Splits a document into its blocks of shell commands and the prose outside all code blocks.
pub(super) fn split_blocks_and_prose(text: &str) -> (Vec<Block>, String) {
    let (mut blocks, mut prose): (Vec<Block>, Vec<&str>) = (Vec::new(), Vec::new());
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some(kind) = line.strip_prefix("```") else {
            prose.push(line);
            continue;
        };
        let inside: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
        // `text` blocks hold output, and the `guides` module runs the `console` blocks.
        if kind == "text" || kind == "console" {
            continue;
        }
        assert_eq!(kind, "sh", "what a block holds is said, and run");
        let before = prose.last().copied().unwrap_or_default().to_owned();
        blocks.push(Block { before, commands: inside.join("\n") });
    }
    (blocks, prose.join("\n"))
}

/// Three connected nodes of each role, and a working folder like that of a reader of the manual.
struct Terminal {
    clusters: BTreeMap<Role, Cluster>,
}

impl Terminal {
    async fn new() -> Self {
        let prepare = |role| {
            let lines = if role == Role::Lock { "" } else { "STORE=raft\n" }.to_owned();
            (role, Cluster::prepare(Plan { role: Some(role), lines, ..Plan::default() }))
        };
        let mut clusters = BTreeMap::from([Role::Lock, Role::Queue, Role::Cache].map(prepare));
        let first = |cluster: &Cluster| cluster.nodes[0].listen.clone();
        let firsts: Vec<(Role, String)> =
            clusters.iter().map(|(role, cluster)| (*role, first(cluster))).collect();
        for (role, cluster) in &mut clusters {
            let others = firsts.iter().filter(|(other, _)| other != role);
            let others: Vec<&str> = others.map(|(_, address)| address.as_str()).collect();
            let with = format!("CLUSTER_ADDRESSES={}\nPEER_ADDRESSES=", others.join(","));
            cluster.nodes.iter().for_each(|node| node.edit_env_file("PEER_ADDRESSES=", &with));
            cluster.spawn_all().await;
        }
        let terminal = Self { clusters };
        symlink(root().join("envs"), terminal.folder().join("envs")).unwrap();
        terminal.run_ok("dsctl cluster wait --for nodes=9 --timeout 60s");
        terminal.run_ok("dsctl doctor cluster health --wait 30s");
        terminal
    }

    fn folder(&self) -> PathBuf {
        self.clusters[&Role::Lock].folder().to_owned()
    }

    fn run(&self, commands: &str) -> Output {
        let endpoints: Vec<String> = self.clusters.values().map(Cluster::endpoints).collect();
        let mut shell = Command::new("timeout");
        shell
            .args(["120", "sh", "-euc", commands])
            .current_dir(self.folder())
            .env_clear()
            .env("PATH", binaries::search_path())
            .env("HOME", self.folder())
            .env("DSCTL_ENDPOINTS", endpoints.join(","))
            // The examples expect the reader to have set this variable.
            .env("text", "@ann");
        shell.output().unwrap()
    }

    #[track_caller]
    fn run_ok(&self, commands: &str) -> String {
        let output = self.run(commands);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let said = text(&output.stdout);
        let wrong = text(&output.stderr);
        assert!(output.status.success(), "{}\n{commands}\n{said}\n{wrong}", output.status);
        said
    }
}

#[tokio::test]
async fn every_documented_command_block_runs_successfully() {
    let terminal = Terminal::new().await;
    let (first, _) = split_blocks_and_prose(&fs::read_to_string(root().join("README.md")).unwrap());
    let first = first.iter().find(|block| block.commands.starts_with("dsctl")).unwrap();
    terminal.run_ok(&first.commands);
    // The procedures run last, because they disrupt nodes for a while.
    for document in
        [fs::read_to_string(root().join("docs/clients/dsctl.md")).unwrap(), read_procedure_pages()]
    {
        let (blocks, _) = split_blocks_and_prose(&document);
        assert!(!blocks.is_empty(), "{document} shows commands");
        for block in blocks.iter().filter(|block| !block.before.starts_with(PROCEDURE_MARKER)) {
            terminal.run_ok(&block.commands);
        }
    }
    assert_eq!(terminal.run_ok("dsctl cache get comments/last -o plain"), "@ann", "and no file");
}

/// Checks that the commands and flags that are mentioned in sentences and tables exist.
#[tokio::test]
async fn every_command_and_flag_mentioned_in_the_docs_exists() {
    let mut seen = 0;
    // A changelog also names the commands that were removed.
    let current = pages("docs").into_iter().filter(|page| !page.starts_with("docs/changelog-"));
    for document in current.chain(["README.md".to_owned()]) {
        let text = fs::read_to_string(root().join(&document)).unwrap();
        // Every second part is a code block, which is skipped.
        let prose = text.split("\n```").step_by(2).collect::<String>();
        for quote in inline_code_spans(&prose) {
            let words: Vec<&str> = quote.split_whitespace().collect();
            let words = match &words[..] {
                ["dsctl", rest @ ..] if !rest.is_empty() => rest,
                [noun, _, ..] if NOUNS.contains(noun) => &words,
                _ => continue,
            };
            let mut asked = command_name(words);
            asked.push_str(" --help");
            let help = dsctl::run("", &asked.split_whitespace().collect::<Vec<_>>()).await;
            assert_eq!(help.code, 0, "{document} has `{quote}`\n{help}");
            for flag in words.iter().filter(|word| word.starts_with("--") && word.len() > 2) {
                let flag = flag.split('=').next().unwrap();
                assert!(help.stdout.contains(flag), "{document} has `{quote}`\n{help}");
            }
            seen += 1;
        }
    }
    assert!(seen > 100, "only {seen} commands");
}
