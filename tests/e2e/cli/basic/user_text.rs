//! User-supplied text must not inject lines or terminal escape sequences into the output of
//! `dsctl`.

use std::process::Command;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, binaries, dsctl};

const TEXT: &str = "a\nforged: \u{9b}2J\u{202e}";

#[tokio::test]
async fn results_errors_reasons_and_payloads_are_escaped() {
    let cluster =
        Cluster::start_plan(Plan { size: 1, role: Some(Role::Queue), ..Plan::default() }).await;
    let queue = async |line: &str| {
        let words = line.split(' ').map(|word| if word == "TEXT" { TEXT } else { word });
        cluster.dsctl(&["queue"].into_iter().chain(words).collect::<Vec<_>>()).await
    };
    for (id, end) in [("done", "ack q {} --result TEXT"), ("dead", "reject q {} --error TEXT")] {
        queue(&format!("push q TEXT --id {id}")).await.expect(0);
        let receipt = queue("pop q -o name").await.expect(0).stdout.trim().to_owned();
        queue(&end.replace("{}", &receipt)).await.expect(0);
    }
    queue("push q TEXT").await.expect(0);
    queue("pause q --reason TEXT").await.expect(0);
    for line in [
        "job wait q dead",
        "job wait q done -o json",
        "pop q",
        "peek q -o json",
        "peek q -o jsonl",
        "peek q -o yaml",
        "export q",
    ] {
        let run = queue(line).await;
        let said = format!("{}{}", run.stdout, run.stderr);
        assert!(said.contains("forged"), "{line}: {said}");
        assert!(
            !said.contains("\nforged") && !said.contains(['\u{9b}', '\u{202e}']),
            "{line}: {said:?}"
        );
    }
    assert_eq!(queue("job wait q done -o plain").await.stdout, TEXT);
    assert_eq!(queue("peek q -o json").await.ok().pointer("/items/0/payload").unwrap(), TEXT);
}

#[tokio::test]
async fn a_result_keeps_its_line_breaks_in_a_pipe_but_not_at_a_terminal() {
    let cluster =
        Cluster::start_plan(Plan { size: 1, role: Some(Role::Queue), ..Plan::default() }).await;
    let json = "{\n  \"sent\": 2\n}\n";
    let finish_next = async |result| {
        let popped = cluster.dsctl(&["queue", "pop", "q", "--wait", "60s", "-o", "name"]).await;
        let receipt = popped.expect(0).stdout.trim();
        cluster.dsctl(&["queue", "ack", "q", receipt, "--result", result]).await.expect(0);
    };
    let push = cluster.dsctl(&["queue", "push", "q", "x", "--id", "json", "--wait", "60s"]);
    let (pushed, ()) = tokio::join!(push, finish_next(json));
    assert_eq!(pushed.expect(0).stdout, json);
    let waited = cluster.dsctl(&["queue", "job", "wait", "q", "json"]).await;
    assert_eq!((waited.stdout.as_str(), waited.stderr.as_str()), (json, ""));

    cluster.dsctl(&["queue", "push", "q", "x", "--id", "text"]).await.expect(0);
    finish_next(TEXT).await;
    let piped = cluster.dsctl(&["queue", "job", "wait", "q", "text"]).await.stdout;
    let mut terminal = Command::new("script");
    terminal.args(["-qec", "dsctl queue job wait q text", "/dev/null"]).env_clear();
    terminal.env("PATH", binaries::search_path()).env("DSCTL_ENDPOINTS", cluster.endpoints());
    let shown = dsctl::run_command(terminal).await.stdout;
    for (output, start) in [(piped, "a\nforged"), (shown, "a\\nforged")] {
        assert!(output.contains(start) && !output.contains(['\u{9b}', '\u{202e}']), "{output:?}");
    }
}
