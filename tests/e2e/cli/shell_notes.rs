//! `dsctl` and the doctor explain what happened, and name the affected lock, queue or node.

use dsync_harness::process::machines;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::shell_doubts::Shell;
use crate::security::cluster_tokens::enable_cluster_secret;

/// Runs a script, and checks that its stdout and stderr contain `text`.
async fn assert_prints(shell: &Shell, script: &str, text: &str) {
    let run = shell.run(script).await;
    assert!(format!("{}{}", run.stdout, run.stderr).contains(text), "{text}: {run}");
}

#[tokio::test]
async fn wound_wait_and_force_release_name_the_previous_holder() {
    let shell = Shell::start();
    let wound =
        "dsctl lock acquire first --id old --ttl 10m; dsctl lock acquire l --owner alice --ttl 10m --policy wound-wait
        dsctl lock acquire l --id old --policy wound-wait --wait 20";
    assert_prints(&shell, wound, "wound-wait takes l from alice").await;
    let force = "dsctl lock force-release k --reason x --token $(dsctl lock acquire k --owner bob --ttl 10m -o token)";
    assert_prints(&shell, force, "bob may believe that it holds k for up to").await;
}

#[tokio::test]
async fn doctor_warns_of_a_dead_letter_that_blocks_its_id_unless_the_check_is_skipped() {
    let shell = Shell::start();
    let push = "dsctl queue push q x --id daily --max-attempts 1";
    let drain = format!("{push}; dsctl queue work q --drain -- false; {push}");
    assert_prints(&shell, &drain, "1 moved to dead letters").await;
    let doctor = "dsctl doctor cluster health -o json";
    assert_prints(&shell, doctor, "queue q: dead letter daily has blocked 1 new job").await;
    assert!(
        !shell.run(&format!("{doctor} --skip DS-WORK")).await.expect(0).stdout.contains("DS-WORK")
    );
    shell.run(&format!("{doctor} --skip DS-WROK")).await.expect(64);
    shell.run("dsctl queue dlq redrive q daily").await.expect(0);
    assert!(!shell.run(doctor).await.stdout.contains("has blocked"));
}

#[tokio::test]
async fn suggested_commands_run_as_printed_even_with_special_characters_in_names() {
    let shell = Shell::start();
    let script = "q='-a`false`'; { dsctl queue limit --max-in-flight 1 -- $q; dsctl queue push --id 'j`' -- $q x
        dsctl queue push -- $q y; DSCTL_OWNER='`dsctl oops`' dsctl queue pop --lease 10m -- $q; } >/dev/null
        dsctl queue show -o json -- $q";
    let shown: serde_json::Value =
        serde_json::from_str(&shell.run(script).await.expect(0).stdout).unwrap();
    let fix = shown["obstacles"][0]["fix"].as_str().unwrap();
    let commands: Vec<_> = fix.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands.len(), 3, "{fix}");
    for command in commands {
        shell.run(command).await.expect(0);
    }
}

#[tokio::test]
async fn queue_export_fails_if_its_stdout_is_closed_early() {
    let script =
        "seq 3000 | dsctl queue push q --lines; set -o pipefail; dsctl queue export q | head -c 10";
    Shell::start().run(script).await.expect(70);
}

#[tokio::test]
async fn likely_mistakes_are_explained() {
    let shell = Shell::start();
    assert_prints(&shell, "dsctl queue cron add q n '0 3 * * *' --every 1h", "is the payload")
        .await;
    assert_prints(&shell, "dsctl lock acquire b echo hi", "dsctl lock run").await;
    assert_prints(&shell, "dsctl queue delete q -y", "dsctl queue delete QUEUE --confirm QUEUE")
        .await;
    assert_prints(
        &shell,
        "export HOME=$PWD; dsctl context add c -e example.test; dsctl context list",
        "example.test:8001",
    )
    .await;
    assert_prints(
        &shell,
        "dsctl backup saved >/dev/null; dsctl restore saved </dev/null",
        "Restore saved from 20",
    )
    .await;
}

#[tokio::test]
async fn doctor_ignores_clients_that_disconnect_during_the_tls_handshake() {
    let cluster = machines::start(1, &enable_cluster_secret()).await;
    for _ in 0..25 {
        let mut client = TcpStream::connect(&cluster.nodes[0].listen).await.unwrap();
        let start_of_hello = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
        client.write_all(&start_of_hello).await.unwrap();
        client.shutdown().await.unwrap();
        drop(client.read_to_end(&mut Vec::new()).await);
    }
    let run = cluster.dsctl(&["doctor", "cluster", "health", "--wait", "45s", "-o", "json"]).await;
    assert!(run.code == 0 && !run.stdout.contains("keeps being refused"), "{run}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn repeated_failures_to_acquire_or_release_a_lock_are_reported() {
        let shell = Shell::start();
        let skips = "dsctl lock acquire nightly --ttl 24h --owner ann
        for pause in 0 0 11; do sleep $pause; dsctl lock run nightly -n -E 0 -- true; done; dsctl lock show nightly";
        assert_prints(&shell, skips, "3 requests failed to acquire it").await;
        let late = "for _ in $(seq 60); do dsctl lock release nightly --token 999999 2>/dev/null; done; dsctl doctor cluster -o json";
        assert_prints(&shell, late, "lock release for nightly from").await;
    }

    #[tokio::test]
    async fn doctor_warns_of_a_running_node_that_has_crashed_repeatedly() {
        let mut cluster = machines::start(1, "").await;
        for _ in 0..3 {
            cluster.node(0).signal(rustix::process::Signal::KILL);
            cluster.node(0).exit_code(std::time::Duration::from_secs(30)).await;
            cluster.spawn_all().await;
            cluster.wait_for_leader().await;
        }
        let doctor = ["doctor", "cluster", "health", "-o", "json"];
        let warning = format!("{}: it has restarted 3 times", cluster.nodes[0].name);
        let run = cluster.dsctl(&doctor).await;
        assert!(run.stdout.contains(&warning), "{run}");
        cluster.stop_all().await;
        // Skipping checks never makes an unreachable cluster healthy.
        cluster.dsctl(&["doctor", "cluster", "health", "--skip", "DS-NET"]).await.expect(1);
        cluster.spawn_all().await;
        assert!(!cluster.dsctl(&doctor).await.stdout.contains("has restarted"));
    }
}
