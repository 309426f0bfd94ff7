//! Checks the output of `dsctl completion` with real shells, and that of `dsctl man` with man.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Output};

use dsync_harness::process::{binaries, dsctl};
use tempfile::TempDir;

/// Partly typed command lines, each with the expected completion of its last word. Options of
/// three-word commands are left out, because clap does not generate them for fish.
const COMPLETION_CASES: [(&str, &str); 5] = [
    ("dsctl doctor expl", "explain"),
    ("dsctl raft sna", "snapshot"),
    ("dsctl lock acquire --pol", "--policy"),
    ("dsctl lock acquire --policy wound", "wound-wait"),
    ("dsctl doctor cluster hea", "health"),
];

/// Runs an installed program with `dsctl` on its PATH.
fn run_program(program: &str, package: &str, arguments: &[&str], folder: &Path) -> Output {
    let mut command = Command::new("timeout");
    let found = Command::new(program).arg("--version").output();
    let is_missing = found.is_err_and(|error| error.kind() == ErrorKind::NotFound);
    assert!(!is_missing, "{program} is missing: apt-get install {package} (tests/run does)");
    // Rendering all manual pages takes about 17 s of CPU time, shared with five other tests.
    command
        .args(["150", program])
        .args(arguments)
        .current_dir(folder)
        .env_clear()
        .env("PATH", binaries::search_path())
        .env("HOME", folder)
        .env("ZDOTDIR", folder)
        .env("TERM", "xterm")
        .env("LC_ALL", "C.UTF-8");
    command.output().unwrap()
}

/// Writes the completion script for `shell` to a new temporary folder.
async fn write_completion_script(shell: &str) -> TempDir {
    let folder = TempDir::with_prefix("dsync-shell-").unwrap();
    let printed = dsctl::run("", &["completion", shell]).await;
    fs::write(folder.path().join("completion"), &printed.expect(0).stdout).unwrap();
    folder
}

/// Checks that the shell completed each test line as expected.
fn assert_completions(shell: &str, output: &Output, completed: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    // zsh appends `=` to an option that takes a value.
    let word = |line: &str| line.trim().trim_end_matches('=').to_owned();
    let completed: Vec<String> = completed.lines().map(word).collect();
    let wanted = COMPLETION_CASES.map(|(_, wanted)| wanted);
    assert_eq!(completed, wanted, "{shell}: {said}");
}

#[tokio::test]
async fn bash_completes_subcommands_options_and_values() {
    let folder = write_completion_script("bash").await;
    let asks = COMPLETION_CASES.map(|(typed, _)| format!("ask {typed}\n")).concat();
    // Call the completion function as bash does: set the words and the index of the word to
    // complete, and then read `COMPREPLY`.
    let text = format!(
        "set -e\nsource ./completion\nfor word in $(complete -p dsctl); do\n  \
         [[ $last == -F ]] && by=$word\n  last=$word\ndone\nask() {{\n  \
         COMP_WORDS=(\"$@\") COMP_CWORD=$(($# - 1)) COMPREPLY=()\n  \
         $by dsctl \"${{@: -1}}\" \"${{@: -2:1}}\"\n  echo \"${{COMPREPLY[*]}}\"\n}}\n{asks}"
    );
    let output = run_program("bash", "bash", &["--norc", "-c", &text], folder.path());
    assert_completions("bash", &output, &String::from_utf8_lossy(&output.stdout));
}

#[tokio::test]
async fn fish_completes_subcommands_options_and_values() {
    let folder = write_completion_script("fish").await;
    let asks = COMPLETION_CASES.map(|(typed, _)| format!("complete -C '{typed}'\n")).concat();
    let text = format!("source ./completion\n{asks}");
    let output = run_program("fish", "fish", &["--no-config", "-c", &text], folder.path());
    // fish prints each completion followed by a tab and its description.
    let all = String::from_utf8_lossy(&output.stdout).into_owned();
    let words = all.lines().filter_map(|line| line.split('\t').next());
    assert_completions("fish", &output, &words.collect::<Vec<_>>().join("\n"));
}

/// zsh completes only at an interactive prompt, so it gets a terminal and types each line itself.
#[tokio::test]
async fn zsh_completes_subcommands_options_and_values() {
    let folder = write_completion_script("zsh").await;
    let lines = COMPLETION_CASES.map(|(typed, _)| format!("'{typed}' ")).concat();
    let rc = format!(
        "autoload -Uz compinit\ncompinit -u -D\nsource $ZDOTDIR/completion\ntype-all() {{\n  \
         for BUFFER in {lines}; do\n    CURSOR=$#BUFFER\n    zle complete-word\n    \
         print -r -- ${{${{(z)BUFFER}}[-1]}} >> $ZDOTDIR/completed\n  done\n  \
         BUFFER=exit\n  zle accept-line\n}}\nzle -N zle-line-init type-all\n"
    );
    fs::write(folder.path().join(".zshrc"), rc).unwrap();
    let terminal = "zmodload zsh/zpty; zpty shell zsh -d -i; while zpty -r shell; do :; done";
    let output = run_program("zsh", "zsh", &["-f", "-c", terminal], folder.path());
    let completed = fs::read_to_string(folder.path().join("completed")).unwrap_or_default();
    assert_completions("zsh", &output, &completed);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn man_renders_every_page_without_a_warning() {
        let folder = TempDir::with_prefix("dsync-man-").unwrap();
        let pages = folder.path().join("pages");
        dsctl::run("", &["man", "--dir", pages.to_str().unwrap()]).await.expect(0);
        let files: Vec<String> = fs::read_dir(&pages)
            .unwrap()
            .map(|e| e.unwrap().path().display().to_string())
            .collect();
        assert!(files.len() > 80, "{files:?}");
        let mut arguments = vec!["--warnings", "-P", "cat", "-l"];
        arguments.extend(files.iter().map(String::as_str));
        let output = run_program("man", "man-db", &arguments, folder.path());
        let text = String::from_utf8_lossy(&output.stdout);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.is_empty(), "{said}");
        assert!(text.contains("dsctl-lock-acquire") && text.contains("--ttl"), "{text}");
    }
}
