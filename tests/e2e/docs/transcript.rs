//! Runs the `console` blocks of a page, and compares what the commands print with what the page shows.
//!
//! The default ports in a command are replaced with free ones.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dsync_harness::process::binaries;
use dsync_harness::process::ports::Ports;
use dsync_harness::source::root;
use tempfile::TempDir;

pub(super) fn read(page: &str) -> String {
    fs::read_to_string(root().join(page)).unwrap()
}

/// A command of a console block, and what the page says that it prints.
#[derive(Debug)]
pub(super) struct DocumentedCommand {
    pub(super) command: String,
    output: Vec<String>,
    /// The exit code shown by a following `$ echo $?`, or 0 if there is none.
    code: i32,
}

/// Returns the commands of all `console` blocks of a page, in order.
pub(super) fn parse_console_blocks(page: &str) -> Vec<DocumentedCommand> {
    let mut all: Vec<DocumentedCommand> = Vec::new();
    let (mut inside, mut asks_code) = (false, false);
    for line in page.lines() {
        if line.starts_with("```") {
            inside = line == "```console";
        } else if inside && line == "$ echo $?" {
            asks_code = true;
        } else if let Some(command) = line.strip_prefix("$ ").filter(|_| inside) {
            all.push(DocumentedCommand {
                command: command.to_owned(),
                output: Vec::new(),
                code: 0,
            });
        } else if inside && asks_code {
            all.last_mut().unwrap().code = line.parse().unwrap();
            asks_code = false;
        } else if inside {
            all.last_mut().unwrap().output.push(line.to_owned());
        }
    }
    all
}

/// Masks the parts of a line that differ between runs: numbers, durations and column widths.
fn normalize_line(line: &str) -> String {
    let mut text = String::new();
    let mut in_number = false;
    for c in line.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        let of_a_duration = matches!(c, '.' | 'm' | 's' | 'h' | 'µ');
        if c.is_ascii_digit() {
            if !in_number {
                text.push('#');
            }
            in_number = true;
        } else if !(in_number && of_a_duration) {
            in_number = false;
            text.push(c);
        }
    }
    text
}

/// Normalizes and sorts lines, keeping counts such as "2 of 3" and dropping `user@host` names. The
/// lines are sorted because the leader, and so the order of rows, differs between runs.
fn normalize_lines(lines: &mut dyn Iterator<Item = &str>) -> Vec<String> {
    let whole = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_count = |w: &&[&str]| matches!(w, [_, "of", all] if all.parse::<u8>().is_ok());
        let count = words.windows(3).find(is_count).map_or_default(|w| w.join(" "));
        let nobody = words.iter().filter(|word| !word.contains('@')).copied();
        format!("{} {count}", normalize_line(&nobody.collect::<Vec<_>>().join(" ")))
    };
    let mut lines: Vec<String> = lines.map(whole).collect();
    lines.sort();
    lines
}

/// Returns the VERSION column of a table. Cache versions must match the page exactly, because they
/// are the first ones that the cluster assigns.
fn version_column(lines: &mut dyn Iterator<Item = &str>) -> Vec<String> {
    let lines: Vec<Vec<&str>> = lines.map(|line| line.split_whitespace().collect()).collect();
    let found = lines.iter().enumerate().find_map(|(row, words)| {
        let column = words.iter().position(|word| *word == "VERSION")?;
        Some((row + 1, column))
    });
    let Some((first, column)) = found else { return Vec::new() };
    lines.iter().skip(first).filter_map(|words| Some((*words.get(column)?).to_owned())).collect()
}

/// Simulates the reader's machine: a folder like the repository root, with the programs on the
/// PATH.
pub(super) struct Terminal {
    folder: TempDir,
    listen: [u16; 3],
    /// Ports of the queue nodes.
    queues: [u16; 3],
    /// Ports of the cache nodes.
    caches: [u16; 3],
    nodes: Vec<Child>,
    _ports: Ports,
}

impl Terminal {
    pub(super) fn new() -> Self {
        let folder = TempDir::with_prefix("dsync-readme-").unwrap();
        symlink(root().join("envs"), folder.path().join("envs")).unwrap();
        let mut ports = Ports::claim();
        let [listen, queues, caches] = [(); 3].map(|()| [(); 3].map(|()| ports.take()));
        Self { folder, listen, queues, caches, nodes: Vec::new(), _ports: ports }
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    fn shell(&self, command: &str) -> Command {
        let endpoints: Vec<String> = self.listen.iter().map(|p| format!("127.0.0.1:{p}")).collect();
        let mut shell = Command::new("sh");
        shell
            .args(["-c", command])
            .current_dir(self.folder.path())
            .env_clear()
            .env("PATH", binaries::search_path())
            .env("HOME", self.folder.path())
            .env("DSCTL_ENDPOINTS", endpoints.join(","))
            .stdin(Stdio::null());
        shell
    }

    /// Starts a node with the command that the page gives for it.
    pub(super) fn start_node(&mut self, command: &str) {
        self.spawn(self.shell(&format!("exec env {}", self.with_free_ports(command))));
    }

    fn with_free_ports(&self, command: &str) -> String {
        let mut command = command.to_owned();
        for (default, free) in (8001..).zip(self.listen).chain((7001..).zip(self.caches)) {
            for prefix in ["127.0.0.1:", "NODE_PORT="] {
                let (from, to) = (format!("{prefix}{default}"), format!("{prefix}{free}"));
                command = command.replace(&from, &to);
            }
        }
        command
    }

    /// Starts `dsd dev`, and waits until its nodes serve.
    pub(super) fn start_dev(&mut self) {
        let [locks, queues, caches] = [self.listen, self.queues, self.caches]
            .map(|ports| ports.map(|port| port.to_string()).join(","));
        let ports = format!("--ports {locks} --queue-ports {queues} --cache-ports {caches}");
        self.spawn(self.shell(&format!("exec dsd dev --data-dir data {ports}")));
        let (code, said) = self.run("dsctl cluster wait --for nodes=9 --timeout 60s");
        assert_eq!(code, 0, "{said}");
    }

    fn spawn(&mut self, mut command: Command) {
        let path = self.folder.path().join("nodes.log");
        let log = File::options().create(true).append(true).open(path).unwrap();
        self.nodes.push(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    /// Runs a documented command, and checks its exit code and output against the page.
    pub(super) fn check(&self, shown: &DocumentedCommand) {
        let command = &shown.command;
        let (code, said) = self.run(&shown.command);
        assert_eq!(code, shown.code, "`{command}` exits with another code\n{said}");
        let expected = || shown.output.iter().map(String::as_str);
        assert_eq!(
            normalize_lines(&mut said.lines()),
            normalize_lines(&mut expected()),
            "`{command}` prints something else\n{said}"
        );
        assert_eq!(
            version_column(&mut said.lines()),
            version_column(&mut expected()),
            "`{command}`"
        );
    }

    /// Runs a command in a shell; returns its exit code and its output.
    pub(super) fn run(&self, command: &str) -> (i32, String) {
        let output = self.shell(&self.with_free_ports(command)).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap_or(-1), String::from_utf8(text).unwrap())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // Errors are ignored, because the node may have exited already.
            drop(node.kill());
            drop(node.wait());
        }
        if std::thread::panicking() {
            eprintln!("-- the nodes' logs\n{}", self.run("tail -n +1 *.log data/*.log").1);
        }
    }
}

#[test]
fn commands_output_and_exit_codes_are_parsed() {
    let text = "```console\n$ a\nout 1\n$ b\n$ echo $?\n75\n```\n$ no\n";
    let all = parse_console_blocks(text);
    assert_eq!(all.len(), 2);
    assert_eq!((all[0].command.as_str(), all[0].output.len(), all[0].code), ("a", 1, 0));
    assert_eq!((all[1].command.as_str(), all[1].code), ("b", 75));
    assert_eq!(normalize_line("expires in 9m59s   (token 12, 7.5ms)"), "expires in # (token #, #)");
    assert_eq!(normalize_line("lock-node-3 leads"), "lock-node-# leads");
}
