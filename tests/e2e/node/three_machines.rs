//! Operator scenarios on the three-machine setup of the deployment guide.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::dsctl::{self, Run};
use dsync_harness::process::machines::{self, put};
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::{Cluster, Redis, RedisPlan, binaries, web};
use tempfile::TempDir;

use crate::security::cluster_tokens::{create_admin_token, enable_cluster_secret};

/// Runs a Bash script in `folder`, with no `dsctl` settings in its environment.
pub(super) async fn run_script(folder: &Path, script: &str) -> Run {
    let mut command = Command::new("bash");
    // Nodes in the background must not outlive a script that fails.
    command.args(["-ec", &format!("trap 'kill $(jobs -p) 2>/dev/null || :' EXIT\n{script}")]);
    command
        .env_clear()
        .env("PATH", binaries::search_path())
        .env("HOME", folder)
        .env("TMPDIR", folder)
        .current_dir(folder);
    dsctl::run_command(command).await
}

/// Returns what `dsctl` prints at a terminal.
pub(super) async fn run_at_terminal(cluster: &Cluster, arguments: &str) -> String {
    let access =
        dsync_harness::process::access::current_access().into_iter().flat_map(|it| it.variables());
    let variables: Vec<_> = access.map(|(key, value)| format!("{key}={value} ")).collect();
    let line = format!(
        "stty cols 120; NO_COLOR=1 {}dsctl -e {} {arguments}",
        variables.concat(),
        cluster.endpoints()
    );
    run_script(cluster.folder(), &format!("script -qec '{line}' /dev/null </dev/null"))
        .await
        .expect(0)
        .stdout
        .clone()
}

#[tokio::test]
async fn a_cluster_member_finds_its_data_from_another_directory() {
    let mut cluster = machines::prepare(2, 1, "");
    let first = cluster.nodes[0].listen.clone();
    let (_, port) = first.split_once(':').unwrap();
    cluster.node(1).spawn();
    let dsd = format!("NODE_TYPE=all NODE_ID=m1 NODE_PORT={port} timeout 60 dsd");
    let script = format!(
        "export DSCTL_ENDPOINTS={first} DSCTL_TIMEOUT=60s; JOIN={first} {dsd} 2>log &
         dsctl cluster init; dsctl cluster add {second}
         kill -9 $(cat /proc/$!/task/$!/children); wait; mkdir other; cd other; {dsd} 2>log &
         dsctl cluster wait --for all-up; dsctl cache set k moved; dsctl cache get k -e {second}; ls; kill $!; wait",
        second = cluster.nodes[1].listen
    );
    let moved = run_script(cluster.folder(), &script).await;
    assert!(
        moved.expect(0).stdout.contains("moved") && !moved.stdout.contains("data\n"),
        "{moved}"
    );
}

#[tokio::test]
async fn init_founds_no_second_cluster_with_the_same_secret_unless_told_to() {
    let cluster = machines::prepare(1, 0, "");
    let address = &cluster.nodes[0].listen;
    let (_, port) = address.split_once(':').unwrap();
    let script = format!(
        "export DSCTL_ENDPOINTS={address} DSCTL_TIMEOUT=60s
         dsctl init --secret secret --no-context -q; cp secret before
         export CLUSTER_SECRET_FILE=$PWD/secret
         start() {{ NODE_TYPE=all NODE_PORT={port} JOIN={address} DATA_DIR=$1 dsd 2>>log & }}
         start first; dsctl cluster init -q; kill $!; wait
         start second; dsctl cluster init || echo second $?
         dsctl cluster init --again; echo again $?; kill $!; wait; cmp secret before"
    );
    let run = run_script(cluster.folder(), &script).await;
    assert!(run.expect(0).stdout.contains("second 73") && run.stdout.contains("again 0"), "{run}");
    assert!(run.stderr.contains("nothing was founded"), "{run}");
}

#[tokio::test]
async fn denials_suggest_named_tokens_and_token_list_shows_their_creators() {
    let cluster = machines::start(3, &enable_cluster_secret()).await;
    let endpoints = cluster.endpoints();
    let with_token = async |token: &str, line: &str| {
        let mut command = dsctl::command(&endpoints, &line.split(' ').collect::<Vec<_>>());
        command.env("DSCTL_TOKEN", token);
        dsctl::run_command(command).await
    };
    let parent = create_admin_token(&endpoints, "parent", &[]).await;
    let child =
        with_token(parent.expose(), "token create child --role reader --prefix web/ -o name").await;
    let bearer = format!("Bearer {}", child.expect(0).stdout.trim());
    let mut http = web::Web::open_tls(&cluster.nodes[0].listen).await;
    http.send_request("POST /v1/queue/push/web/q", &[("Authorization", &bearer)], b"x").await;
    let too_weak = http.read_response().await.unwrap().text();
    assert!(
        too_weak.contains("`dsctl token create NAME --role writer --prefix web/`"),
        "{too_weak}"
    );

    let list = run_at_terminal(&cluster, "token list").await;
    assert!(
        list.lines().any(|row| ["child", "parent", "web/"].iter().all(|it| row.contains(it))),
        "{list}"
    );
    assert!(
        !cluster.dsctl(&["token", "list"]).await.stdout.contains("web/"),
        "a pipe gets the released columns"
    );

    let revoked = cluster.dsctl(&["token", "revoke", "parent"]).await;
    assert!(revoked.expect(0).stderr.contains("until you revoke them: child"), "{revoked}");
    let events = run_at_terminal(&cluster, "events").await;
    assert_eq!(events.matches("token revoke parent").count(), 1, "{events}");

    for denied in [
        with_token(parent.expose(), "lock list").await,
        with_token(parent.expose(), "doctor cluster health").await,
        run_script(cluster.folder(), &format!("dsctl -e {endpoints} lock list")).await,
    ] {
        let text = denied.to_string();
        assert!(
            text.contains("dsctl token create NAME") && !text.contains("context export"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn status_shows_one_row_per_process_with_the_roles_it_leads() {
    let cluster = machines::start(3, "MAX_MEMORY_BYTES=460MiB").await;
    let leaders = [("m1", "lock"), ("m2", "queue"), ("m3", "cache")];
    let is_shown = async || {
        for (node, role) in leaders {
            cluster.dsctl(&["raft", "transfer", node, "--role", role]).await;
        }
        for command in ["cluster status", "top --once"] {
            let shown = run_at_terminal(&cluster, command).await;
            let rows = shown
                .lines()
                .filter(|row| row.contains("/460 MiB"))
                .map(|row| row.split_whitespace().collect::<Vec<_>>());
            rows.map(|cells| (cells[0], cells[3])).eq(leaders).then_some(())?;
        }
        let top = cluster.dsctl(&["top", "--once", "-o", "json"]).await.ok();
        let leading = top["cluster"]["items"].as_array()?.iter().filter(|it| it["leads"] == true);
        leading
            .map(|it| (it["node"].as_str().unwrap(), it["role"].as_str().unwrap()))
            .eq(leaders)
            .then_some(())
    };
    cluster.wait_until("one row for each leader", is_shown).await;
    assert_eq!(cluster.dsctl(&["cluster", "status"]).await.stdout.matches("127.0.0.1:").count(), 9);
}

#[tokio::test]
async fn messages_name_the_settings_of_a_node_with_all_roles() {
    let mut cluster = machines::prepare(1, 0, "");
    cluster.spawn_all().await;
    machines::wait_until_all_roles_serve(&cluster).await;
    for text in
        [cluster.dsctl(&["doctor", "cluster", "health"]).await.stdout, cluster.nodes[0].logged()]
    {
        assert!(text.contains("JOIN") && !text.contains("PEER_ADDRESSES"), "{text}");
    }
    let metrics = web::ask(&cluster.nodes[0].listen, "GET /metrics", b"").await.text();
    assert!(metrics.contains("METRICS_ADDR"), "{metrics}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_node_configured_for_a_different_store_refuses_jobs() {
        let mut cluster = machines::start(3, "LOG_FORMAT=text").await;
        put(&cluster, "before").await;
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        (0..3).for_each(|at| cluster.node(at).kill());
        let node = cluster.node(2);
        node.edit_env_file(
            "LOG_FORMAT=text",
            &format!("STORE=redis\nREDIS_HOST=127.0.0.1\nREDIS_PORT={}", redis.port()),
        );
        node.spawn();
        let is_refused = async || {
            let push = dsctl::run(&cluster.nodes[2].listen, &["queue", "push", "q", "x"]).await;
            assert_ne!(push.code, 0, "{push}");
            push.stderr.contains("m3 serves no jobs").then_some(())
        };
        // The node must keep refusing after several discovery rounds in which no peer answers.
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.wait_until("the refusal", is_refused).await;
        cluster.spawn_all().await;
        cluster.dsctl(&["queue", "pop", "before", "--timeout", "30s"]).await.expect(0);
    }

    #[tokio::test]
    async fn doctor_merges_repeated_findings_of_a_missing_init_at_a_terminal() {
        let mut cluster = machines::prepare(3, 3, "");
        cluster.spawn_all().await;
        Diagnosis::wait_for_finding(&cluster, "have not formed a cluster yet").await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let shown = run_at_terminal(&cluster, "doctor cluster health || :").await;
        assert!(shown.contains("likewise") && shown.matches("DS-RAFT-001").count() < 3, "{shown}");
        let for_scripts = Diagnosis::of(&cluster.endpoints()).await.findings();
        assert_eq!(for_scripts.iter().filter(|(id, ..)| id == "DS-RAFT-001").count(), 3);
    }

    #[tokio::test]
    async fn plain_dsctl_finds_the_cluster_while_the_local_node_is_down() {
        let Some(_network) = Namespace::enter() else { return };
        let secret = enable_cluster_secret();
        let mut cluster = machines::start(3, &secret).await;
        cluster.node(0).kill();
        let run = async |script: &str| run_script(cluster.folder(), script).await;
        run("mkdir -p etc/dsync; mount --bind etc /etc").await.expect(0);
        fs::write("/etc/dsync/cluster.secret", secret.split_once('=').unwrap().1).unwrap();

        fs::write(
            "/etc/dsync/node.env",
            "NODE_TYPE=all\nJOIN=10.0.0.1:8001,10.0.0.2:8001,10.0.0.3:8001\n",
        )
        .unwrap();
        run("dsctl doctor config /etc/dsync/node.env; dsd --env-file /etc/dsync/node.env --check-config").await.expect(0);

        // The last address is that of a machine that was removed long ago.
        fs::write(
            "/etc/dsync/node.env",
            format!("NODE_TYPE=all\nJOIN={},127.0.0.1:9\n", cluster.endpoints()),
        )
        .unwrap();
        run("export DSCTL_TIMEOUT=30s; dsctl lock run a -- dsctl queue push q x; dsctl raft leader; dsctl backup saved
         dsctl token create app --role reader; dsctl token revoke app").await.expect(0);
        assert!(run("dsctl context export").await.stdout.contains(&cluster.nodes[1].listen));
        let report = run("dsctl doctor cluster health").await.stdout;
        assert!(report.contains(&format!("m1 ({}) is down", cluster.nodes[0].listen)), "{report}");
        assert!(!report.contains("127.0.0.1:9"), "{report}");

        let without_token = run("DSCTL_TOKEN= dsctl lock list").await;
        assert!(without_token.expect(77).stderr.contains("DSCTL_TOKEN is set"), "{without_token}");

        let dev = run("dsd dev >dev.log 2>&1 & dsctl -e 127.0.0.1:8002 cluster wait --for nodes=9 --timeout 60s; dsctl -e 127.0.0.1:8002 cluster status").await;
        assert!(dev.expect(0).stdout.contains("9 of 9 nodes answer"), "{dev}");
    }

    #[tokio::test]
    async fn plain_dsctl_refuses_to_choose_between_two_clusters() {
        let Some(_network) = Namespace::enter() else { return };
        let cluster = machines::start(1, "").await;
        let run = async |script: &str| run_script(cluster.folder(), script).await;
        run("mkdir -p etc/dsync; mount --bind etc /etc").await.expect(0);
        let (_, port) = cluster.nodes[0].listen.split_once(':').unwrap();
        fs::write("/etc/dsync/node.env", format!("NODE_TYPE=all\nNODE_PORT={port}\n")).unwrap();

        let other_program = std::net::TcpListener::bind("127.0.0.1:9001").unwrap();
        assert_eq!(run("dsctl cache set k v --timeout 30s >/dev/null").await.expect(0).stderr, "");
        drop(other_program);

        // A busy node may finish its handshake too late to be noticed, so the command is retried.
        for start in ["dsd --node-type all", "dsd dev"] {
            let script = format!(
            "{start} >log 2>&1 & dsctl -e 127.0.0.1:8001 cluster wait --for leader --timeout 60s
             for _ in $(seq 50); do dsctl -q cache get k 2>said || {{ code=$?; break; }}; done
             dsctl -e 127.0.0.1:{port} cache get k --timeout 30s
             dsctl -e 127.0.0.1:{port} backup saved --timeout 30s; dsctl restore saved --dry-run || code=dry
             kill $!; wait; cat said; test \"$code\" = 78; grep '/etc/dsync/node.env.*127.0.0.1:' said"
        );
            run(&script).await.expect(0);
        }
    }

    #[tokio::test]
    async fn a_replacement_that_started_under_a_wrong_name_leaves_no_trace() {
        let mut cluster = machines::start(3, &enable_cluster_secret()).await;
        let node = cluster.node(2);
        node.kill();
        node.wipe();
        node.edit_env_file("NODE_ID=m3", "NODE_ID=new3");
        node.spawn();
        Diagnosis::wait_for_finding(&cluster, "new3 is not a member").await;
        let lists_the_voter = async || {
            run_at_terminal(&cluster, "cluster status || :").await.contains("m3: ").then_some(())
        };
        cluster.wait_until("a row for the lost member", lists_the_voter).await;
        let node = cluster.node(2);
        node.kill();
        node.edit_env_file("NODE_ID=new3", "NODE_ID=m3");
        node.spawn();
        machines::wait_until_all_roles_serve(&cluster).await;
        let status = cluster.dsctl(&["cluster", "status"]).await;
        assert!(status.stdout.contains("3 of 3 nodes answer"), "{status}");
    }

    #[tokio::test]
    async fn a_member_keeps_its_name_and_data_when_its_defaults_change() {
        let Some(_network) = Namespace::enter() else { return };
        let folder = TempDir::new().unwrap();
        let on_host = async |name: &str, settings: &str, command: &str| {
            let start = format!(
                "NODE_TYPE=all {settings} unshare --uts sh -c 'hostname {name}; exec dsd' 2>>log &"
            );
            let script = format!(
                "{start} dsctl cluster wait --for all-up --timeout 60s; {command}; kill $!; wait"
            );
            run_script(folder.path(), &script).await.expect(0).stdout.clone()
        };
        for settings in ["", "DATA_DIR=explicit"] {
            on_host("before", settings, "dsctl cache set k kept").await;
            let shown = on_host("after", settings, "dsctl cache get k").await;
            assert!(shown.contains("kept") && shown.contains("before"), "{shown}");
        }
        let cloned = "NODE_TYPE=all DATA_DIR=explicit NODE_HOST=127.0.0.2 unshare --uts sh -c 'hostname clone; timeout 20 dsd'";
        let cloned = run_script(folder.path(), cloned).await;
        assert!(cloned.expect(78).stderr.contains("belongs to node"), "{cloned}");
        let moved = "mkdir other; cd other; NODE_TYPE=all NODE_ID=before dsd &
         dsctl cluster wait --for all-up --timeout 60s; dsctl cache get k; kill $!; wait";
        let moved = run_script(folder.path(), moved).await;
        assert!(moved.expect(0).stdout.contains("kept"), "{moved}");
    }
}
