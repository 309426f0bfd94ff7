//! `dsctl` with wrong endpoints or contexts: it reports what it found, and does not hang.

use std::path::Path;

use dsync_harness::process::ports::Ports;
use dsync_harness::process::{Cluster, Plan, dsctl, shape};
use dsync_harness::timeouts::assert_within;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// Starts a server that replies to any input with `answer` and closes the connection. If `answer`
/// is empty, the connection stays open.
async fn start_fake_server(ports: &mut Ports, answer: &'static [u8]) -> (String, JoinHandle<()>) {
    let address = format!("127.0.0.1:{}", ports.take());
    let listener = TcpListener::bind(&address).await.unwrap();
    let task = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut asked = [0; 512];
                if stream.read(&mut asked).await.is_ok() {
                    drop(stream.write_all(answer).await);
                }
                if answer.is_empty() {
                    std::future::pending::<()>().await;
                }
            });
        }
    });
    (address, task)
}

async fn assert_fails_with(endpoint: &str, codes: &[i32], words: &[&str]) {
    let arguments = ["raft", "leader", "--timeout", "3s", "-o", "json"];
    let run = dsctl::run(endpoint, &arguments).await;
    assert!(codes.contains(&run.code), "{endpoint}: {run}");
    shape::assert_error_document(&run.json(), run.code);
    let said = run.stdout.to_lowercase();
    assert!(words.iter().any(|word| said.contains(word)), "one of {words:?} in {run}");
    assert!(said.contains(endpoint), "the address in {run}");
}

#[tokio::test]
async fn a_refused_connection_exits_69() {
    let mut ports = Ports::claim();
    assert_fails_with(&format!("127.0.0.1:{}", ports.take()), &[69], &["refused"]).await;
}

#[tokio::test]
async fn redis_http_ssh_and_unknown_servers_are_identified_and_exit_76() {
    let mut ports = Ports::claim();
    let redis = b"-ERR unknown command 'DSYNC/1', with args beginning with: \r\n";
    let http = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n";
    for (answer, words) in [
        (&redis[..], &["redis"][..]),
        (&http[..], &["http"][..]),
        (b"SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n", &["not a dsd", "no dsd", "foreign", "ssh"][..]),
        (b"\x00\xff\xfe garbage \r\n", &["not a dsd", "no dsd", "foreign"][..]),
    ] {
        let (address, server) = start_fake_server(&mut ports, answer).await;
        assert_fails_with(&address, &[76], words).await;
        server.abort();
    }
}

#[tokio::test]
async fn an_incompatible_protocol_version_exits_76() {
    let mut ports = Ports::claim();
    let answer = b"DSYNC/1 OK id=node-lock-1 role=lock cluster=- proto=7..9 ver=99.0.0\r\n";
    let (address, server) = start_fake_server(&mut ports, answer).await;
    assert_fails_with(&address, &[76], &["version", "protocol", "proto"]).await;
    server.abort();
}

#[tokio::test]
async fn dsctl_times_out_on_a_silent_server() {
    let mut ports = Ports::claim();
    let (address, server) = start_fake_server(&mut ports, b"").await;
    let begin = tokio::time::Instant::now();
    assert_fails_with(&address, &[69, 75, 76], &["answer", "silent", "time", "greet"]).await;
    // The limit is generous because the machine may be busy. It only has to catch a hang.
    assert_within(begin.elapsed(), std::time::Duration::from_secs(60));
    server.abort();
}

#[tokio::test]
async fn one_good_endpoint_among_bad_ones_is_enough() {
    let mut cluster = Cluster::start(1).await;
    let good = cluster.endpoints();
    let endpoints = format!(
        "127.0.0.1:{}, http://127.0.0.1:{}, {good}",
        cluster.spare_port(),
        cluster.spare_port()
    );
    dsctl::run(&endpoints, &["raft", "leader", "-o", "json"]).await.ok();
}

#[tokio::test]
async fn a_node_restarted_with_the_peers_of_another_cluster_rejoins_its_own() {
    let mut here = Cluster::start(3).await;
    let there = Cluster::start(1).await;
    // Restart a node with peer addresses that point to the other cluster.
    here.node(2).kill();
    let stranger = here.node(2);
    let lines = std::fs::read_to_string(&stranger.env_file).unwrap();
    let peers = there.endpoints();
    let moved: Vec<String> = lines
        .lines()
        .map(|l| {
            if l.starts_with("PEER_ADDRESSES=") {
                format!("PEER_ADDRESSES={peers}")
            } else {
                l.to_owned()
            }
        })
        .collect();
    std::fs::write(&stranger.env_file, moved.join("\n") + "\n").unwrap();
    here.node(2).spawn();
    // The membership on disk takes precedence: the node rejoins its own cluster, and the other
    // cluster keeps its single voter.
    here.wait_until("three voters that apply alike", async || {
        let leader = here.leader().await?;
        let views = here.raft().await;
        let goal = views.get(leader.at)?.as_ref()?.committed;
        let view = views.get(2)?.as_ref()?;
        (view.applied >= goal && view.cluster == views.get(leader.at)?.as_ref()?.cluster)
            .then_some(())
    })
    .await;
    let alone = there.raft().await;
    let voters = alone.first().and_then(|v| v.as_ref()).map(|v| v.voters.len());
    assert_eq!(voters, Some(1));
}

#[tokio::test]
async fn a_lone_node_waits_for_its_peers_and_logs_their_addresses() {
    let mut cluster = Cluster::prepare(Plan::default());
    cluster.node(0).spawn();
    let second = cluster.nodes[1].listen.clone();
    let third = cluster.nodes[2].listen.clone();
    cluster
        .wait_until("the log to name the missing nodes", async || {
            let logged = cluster.nodes[0].logged();
            (logged.contains(&second) && logged.contains(&third)).then_some(())
        })
        .await;
    let run = cluster.dsctl(&["raft", "leader", "--timeout", "2s", "-o", "json"]).await;
    shape::assert_error_document(&run.expect(69).json(), 69);
    // Once the other two nodes start, the cluster forms.
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
}

/// An address may be reused by a node of another cluster. Both clusters could then grant the lock.
#[tokio::test]
async fn acquire_fails_if_the_endpoints_belong_to_two_clusters() {
    let (one, other) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let mixed = format!("{},{}", one.endpoints(), other.endpoints());
    for _ in 0..6 {
        let run = dsctl::run(&mixed, &["lock", "acquire", "x", "--ttl", "10m", "-o", "json"]).await;
        let message = run.expect(76).json()["error"]["message"].to_string();
        assert!(message.contains("the endpoints belong to two clusters"), "{message}");
    }
    for cluster in [&one, &other] {
        assert_eq!(cluster.dsctl(&["lock", "list", "-o", "name"]).await.expect(0).stdout, "");
    }
}

/// Runs `dsctl` without endpoints, so that it uses the contexts stored in `folder`.
async fn run_with_contexts(folder: &Path, arguments: &[&str]) -> dsctl::Run {
    let mut command = dsctl::command("", arguments);
    command.env("XDG_CONFIG_HOME", folder).env_remove("DSCTL_ENDPOINTS");
    dsctl::run_command(command).await
}

/// If a context's addresses now point to another cluster, `dsctl` would acquire the wrong locks.
#[tokio::test]
async fn a_context_is_rejected_if_its_endpoints_point_to_another_cluster() {
    let (one, other) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let home = one.folder();
    let add = |at: &Cluster| {
        ["context", "add", "prod", "--endpoints", &at.endpoints()].map(str::to_owned)
    };
    let take = |name: &'static str| ["lock", "acquire", name, "--ttl", "10m"];
    let added = add(&one);
    run_with_contexts(home, &added.each_ref().map(String::as_str)).await.expect(0);
    run_with_contexts(home, &take("first")).await.expect(0);
    let file = home.join("dsctl/contexts.json");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&one.endpoints(), &other.endpoints())).unwrap();
    let refused = run_with_contexts(home, &take("second")).await;
    let said = &refused.expect(76).stderr;
    assert!(said.contains("context prod belongs to another cluster"), "{said}");
    assert_eq!(other.dsctl(&["lock", "list", "-o", "name"]).await.expect(0).stdout, "");
    // Adding the context again, as the error suggests, binds it to the new cluster.
    let added = add(&other);
    run_with_contexts(home, &added.each_ref().map(String::as_str)).await.expect(0);
    run_with_contexts(home, &take("second")).await.expect(0);
}

/// The addresses and node files of an exported context may be valid only on the original machine.
#[tokio::test]
async fn the_endpoints_flag_overrides_the_addresses_of_an_imported_context() {
    let [there, here] = [(); 2].map(|()| tempfile::TempDir::new().unwrap());
    let node = there.path().join("node.env");
    let lines = "NODE_ID=n\nNODE_TYPE=lock\nNODE_PORT=1\n";
    std::fs::write(&node, lines).unwrap();
    let add = ["context", "add", "prod", "-e", "127.0.0.1:1", "--node-file"];
    run_with_contexts(there.path(), &[&add[..], &[node.to_str().unwrap()]].concat())
        .await
        .expect(0);
    let exported = run_with_contexts(there.path(), &["context", "export", "prod"]).await;
    let file = here.path().join("context.json");
    std::fs::write(&file, &exported.expect(0).stdout).unwrap();
    std::fs::remove_file(node).unwrap();
    let import =
        ["context", "import", &format!("@{}", file.display()), "-o", "json"].map(str::to_owned);
    let import = import.each_ref().map(String::as_str);
    let kept = run_with_contexts(here.path(), &import).await.ok();
    assert_eq!(kept["endpoints"], serde_json::json!(["127.0.0.1:1"]));
    let moved =
        run_with_contexts(here.path(), &[&["-e", "127.0.0.1:2"], &import[..]].concat()).await.ok();
    assert_eq!(moved["endpoints"], serde_json::json!(["127.0.0.1:2"]));
    assert_eq!(moved["node_files"], serde_json::json!([]), "{moved}");
}

/// Adds 20 contexts to a symlinked file and 20 tokens to one token file, all at the same time.
#[tokio::test]
async fn concurrent_updates_of_context_and_token_files_are_not_lost() {
    let home = tempfile::TempDir::new().unwrap();
    let file = home.path().join("dsctl/contexts.json");
    let real = home.path().join("real.json");
    std::fs::create_dir(home.path().join("dsctl")).unwrap();
    std::fs::write(&real, "{}").unwrap();
    std::os::unix::fs::symlink(&real, &file).unwrap();
    let tokens = home.path().join("tokens");
    let all = (0..20).map(|n| {
        let home = home.path();
        let tokens = tokens.to_str().unwrap();
        async move {
            let name = format!("c{n}");
            run_with_contexts(home, &["context", "add", &name, "--endpoints", "127.0.0.1:1"])
                .await
                .expect(0);
            run_with_contexts(
                home,
                &["token", "create", &name, "--role", "reader", "--file", tokens],
            )
            .await
            .expect(0);
        }
    });
    futures::future::join_all(all).await;
    assert!(std::fs::symlink_metadata(&file).unwrap().is_symlink(), "the link is there");
    let contexts: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&real).unwrap()).unwrap();
    assert_eq!(contexts["contexts"].as_object().unwrap().len(), 20);
    assert_eq!(std::fs::read_to_string(&tokens).unwrap().matches("reader").count(), 20);
}

/// The change has been made, and the caller must learn that so as not to repeat it.
#[tokio::test]
async fn a_result_is_printed_on_stderr_if_stdout_is_full() {
    let cluster = Cluster::start(1).await;
    for format in ["json", "table"] {
        let take = ["lock", "acquire", format, "--ttl", "10m", "-o", format];
        let mut command = dsctl::command(&cluster.endpoints(), &take);
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let output = command.stdout(full).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(70), "{said}");
        assert!(said.contains("cannot write to stdout") && said.contains(format), "{said}");
        assert!(said.contains("tester@bench") || said.contains("\"token\""), "the outcome: {said}");
    }
}
