//! How `dsctl` reports typos and other likely mistakes, and how it formats output for people.

use std::path::Path;
use std::process::Command;

use dsync_harness::process::{Dev, Run, binaries, dsctl};
use dsync_ops::policy::Unknown;
use tempfile::TempDir;

/// Runs bash scripts in a temporary folder, against a `dsd dev` cluster.
pub(super) struct Shell {
    dev: Dev,
    folder: TempDir,
}

impl Shell {
    pub(super) fn start() -> Self {
        Self { dev: Dev::start(), folder: TempDir::new().unwrap() }
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(super) async fn run(&self, text: &str) -> Run {
        let mut shell = Command::new("timeout");
        shell.args(["100", "bash", "-c", text]).current_dir(self.folder()).env_clear();
        shell.env("PATH", binaries::search_path()).env("HOME", self.folder());
        shell.env("DSCTL_ENDPOINTS", &self.dev.lock).env("DSCTL_TIMEOUT", "30s");
        dsctl::run_command(shell).await
    }
}

/// Lists the `dsctl` verbs that take a name, each with its policy for unknown names.
macro_rules! verbs {
    ($noun:ident: $($verb:ident $cli:ident $http:ident $effect:ident $unknown:ident;)*) => {
        [$((stringify!($verb), stringify!($cli), Unknown::$unknown)),*]
            .into_iter()
            .filter(|(_, cli, unknown)| *cli != "none" && *unknown != Unknown::Unnamed)
            .map(|(verb, _, unknown)| (to_kebab_case(verb), unknown))
            .collect::<Vec<_>>()
    };
}

fn to_kebab_case(name: &str) -> String {
    let letter =
        |c: char| if c.is_uppercase() { format!("-{}", c.to_lowercase()) } else { c.to_string() };
    name.chars().map(letter).collect::<String>().trim_start_matches('-').to_owned()
}

#[tokio::test]
async fn suspicious_input_is_reported_on_stderr_and_ordinary_input_is_not() {
    let shell = Shell::start();
    for (line, code, said) in [
        ("dsctl queue push mails x", 0, ""),
        ("dsctl queue pause mails", 0, ""),
        ("dsctl queue limit bills --rate 5", 0, "queue bills has never had a job"),
        ("dsctl queue pause mials -q", 0, ""),
        ("dsctl queue list --prefix ''", 0, "--prefix is empty"),
        ("dsctl queue list --env-file ''", 64, "--env-file names no file"),
        ("dsctl queue push mails </dev/null", 0, "the payload is empty"),
        ("dsctl cache set k </dev/null", 0, "the value is empty"),
        ("seq 3 | dsctl queue push mails", 0, "the 3 lines of stdin are pushed as one job"),
        ("seq 3 | dsctl queue push mails -", 0, ""),
        ("dsctl queue push mails @ann", 64, "the payload begins with @"),
        ("printf '{\n}' | dsctl queue push mails", 0, ""),
        ("dsctl queue push mails x --at $(($(date +%s) + 7230)) | grep -q ', in 2h'", 0, ""),
        ("dsctl queue push mails x --at 2026-01-01T00:00:00+0000 | grep -q passed", 0, ""),
        ("seq 3 > list; dsctl queue push mails --lines list -o plain | grep -qw 3", 0, ""),
        ("dsctl queue import mails </dev/null", 65, "the input is empty"),
        ("dsctl token list --file missing", 0, "there is no file missing"),
        ("dsctl cache set k v --ttl 400d", 0, ""),
        ("dsctl cache set-policy legacy", 64, "choose refuse"),
        ("dsctl context add prod --use -q; dsctl init", 0, "back, run `dsctl context use prod`"),
        ("dsctl context export prod > c.json; dsctl context import c.json --name other -q", 0, ""),
    ] {
        let run = shell.run(line).await;
        assert_eq!((run.code, run.stderr.is_empty()), (code, said.is_empty()), "{line}: {run}");
        assert!(run.stderr.contains(said), "{line}: {run}");
    }
}

#[tokio::test]
async fn lines_are_jobs_despite_bom_or_crlf_and_a_receipt_may_begin_with_a_dash() {
    let shell = Shell::start();
    let text = r#"set -e; printf '\357\273\277a b\r\n\n\303\274\n@c' | dsctl queue push q --lines -o plain | cut -f 2
        dsctl queue pop q -n 3 --ack -o jsonl | jq -r '.payload // .payload_base64'
        dsctl queue push q x --id -100123 -o name; dsctl queue ack q "$(dsctl queue pop q -o name)" -o plain | cut -f 3"#;
    assert_eq!(shell.run(text).await.expect(0).stdout, "3\na b\nü\n@c\n-100123\ndone\n");
}

#[tokio::test]
async fn without_a_cluster_dsctl_prints_a_short_error_that_suggests_dsd_dev() {
    let mut alone = Command::new("unshare");
    alone.args([
        "-rn",
        "sh",
        "-c",
        "PATH=$PATH:/usr/sbin:/sbin; ip link set lo up; dsctl cluster status",
    ]);
    alone.env_clear().env("PATH", binaries::search_path());
    let run = dsctl::run_command(alone).await;
    assert!(run.expect(69).stderr.contains("`dsd dev`") && run.stderr.len() < 160, "{run}");
}

#[tokio::test]
async fn tables_fit_80_columns_and_plain_output_keeps_every_column() {
    let shell = Shell::start();
    let fill = "dsctl lock acquire deploy/prod --owner ci@build-agent-17 --note 'build 4711 of main' --ttl 5m
        dsctl queue push mails hello; dsctl queue push mails hello; dsctl queue pop mails --lease 5m; dsctl cache set k v";
    shell.run(fill).await.expect(0);
    for command in [
        "lock show deploy/prod",
        "lock list",
        "queue peek mails",
        "queue peek mails --state leased",
        "queue list",
        "raft peers",
        "raft leader",
        "cluster status",
        "cache stats",
        "cache get k",
        "cache inspect k",
    ] {
        let run = shell
            .run(&format!("NO_COLOR=1 script -qec 'stty cols 80; dsctl {command}' /dev/null"))
            .await;
        let fits = |line: &str| line.trim_end().chars().count() <= 80;
        assert!(run.expect(0).stdout.lines().all(fits), "{command}: {}", run.stdout);
    }
    let plain = "script -qec 'stty cols 40; dsctl lock show deploy/prod -o plain' /dev/null";
    assert_eq!(shell.run(plain).await.stdout.split('\t').count(), 11);
}

#[tokio::test]
async fn a_watch_that_missed_events_reports_that_the_lock_is_free() {
    // A restore forces watchers to read the current state again.
    let text = "dsctl lock acquire l --ttl 5m >/dev/null
        dsctl lock show l --watch -o json > seen 2>/dev/null &
        until [ -s seen ]; do sleep 0.05; done; dsctl lock release l
        dsctl raft snapshot save locks; dsctl restore locks --yes
        until grep -qF '\"holders\":[]' seen; do sleep 0.05; done; kill $!";
    Shell::start().run(text).await.expect(0);
}

#[tokio::test]
async fn dlq_list_reports_when_max_truncates_the_list() {
    let shell = Shell::start();
    let text = "seq 2 | dsctl queue push q --lines &&
        dsctl queue reject q $(dsctl queue pop q --max 2 --lease 1h -o name) --error bad";
    shell.run(text).await.expect(0);
    for max in [1, 2] {
        let table = shell.run(&format!("dsctl queue dlq list q --max {max} -o table")).await;
        assert_eq!(table.stdout.contains("There are more"), max == 1, "{table}");
        let plain = shell.run(&format!("dsctl queue dlq list q --max {max} -o plain 2>&1")).await;
        assert_eq!(plain.stdout.lines().count(), max, "{plain}");
    }
}

mod long {
    use super::*;

    /// The first example in the help of each verb is run with two letters of its name swapped.
    #[tokio::test]
    async fn every_verb_handles_a_mistyped_name_according_to_its_policy() {
        let shell = Shell::start();
        let mut wrong = Vec::new();
        for (noun, verbs) in [
            ("lock", dsync_ops::lock_verbs!(verbs)),
            ("queue", dsync_ops::queue_verbs!(verbs)),
            ("queue cron", dsync_ops::cron_verbs!(verbs)),
            ("queue dlq", dsync_ops::dlq_verbs!(verbs)),
            ("queue job", dsync_ops::job_verbs!(verbs)),
        ] {
            for (verb, unknown) in verbs {
                let command = format!("dsctl {noun} {verb}");
                let help = shell.run(&format!("{command} --help")).await.stdout;
                let example = help.lines().nth(1).unwrap().trim().strip_prefix(&command).unwrap();
                let name = example.split_whitespace().next().unwrap();
                let mut typed: Vec<char> = name.chars().collect();
                typed.swap(1, 2);
                let typed: String = typed.into_iter().collect();
                // Remove the flags that would make the command block.
                let flags = example
                    .replacen(name, &typed, if verb == "import" { 1 } else { 2 })
                    .replace("--wait 10s", "")
                    .replace("--watch", "");
                let drain = if verb == "work" { "--drain" } else { "" };
                let (make, remove) = match noun {
                    "lock" => {
                        (format!("lock acquire {name} --ttl 5m"), format!("lock release {typed}"))
                    }
                    _ => (
                        format!("queue push {name} x"),
                        format!("queue delete {typed} --confirm {typed}"),
                    ),
                };
                let text = format!(
                "ln -sf /bin/true deploy.sh; echo '{{\"payload\":1}}' > mails.jsonl; dsctl {make} >/dev/null 2>&1
                {command} {drain} {flags}; code=$?; dsctl {remove} >/dev/null 2>&1; exit $code"
            );
                let run = shell.run(&text).await;
                let asks = run.stderr.lines().any(|line| {
                    line.contains("did you mean") && line.ends_with(&format!(" {name}?"))
                });
                if (run.code != 0, asks) != (unknown == Unknown::Fails, unknown != Unknown::Free) {
                    wrong.push(format!(
                        "{command}{flags} is {unknown:?}: {} {}",
                        run.code, run.stderr
                    ));
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
