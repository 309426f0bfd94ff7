//! `dsctl` pointed at something that is no dsd: it says what it found, and ends in time.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;

use dsync_tests::process::ports::Ports;
use dsync_tests::process::{Cluster, Plan, dsctl, shape};
use dsync_tests::timeouts::assert_within;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// A server that answers whatever comes with the same bytes, then closes.
async fn server(ports: &mut Ports, answer: &'static [u8]) -> (String, JoinHandle<()>) {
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

async fn fails_with(endpoint: &str, codes: &[i32], words: &[&str]) {
    let arguments = ["raft", "leader", "--timeout", "3s", "-o", "json"];
    let run = dsctl::run(endpoint, &arguments).await;
    assert!(codes.contains(&run.code), "{endpoint}: {run}");
    shape::error(&run.json(), run.code);
    let said = run.stdout.to_lowercase();
    assert!(words.iter().any(|word| said.contains(word)), "one of {words:?} in {run}");
    assert!(said.contains(endpoint), "the address in {run}");
}

#[tokio::test]
async fn a_refused_port_ends_with_69() {
    let mut ports = Ports::claim();
    fails_with(&format!("127.0.0.1:{}", ports.take()), &[69], &["refused"]).await;
}

#[tokio::test]
async fn redis_http_ssh_and_noise_end_with_76_and_are_named() {
    let mut ports = Ports::claim();
    let redis = b"-ERR unknown command 'DSYNC/1', with args beginning with: \r\n";
    let http = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n";
    for (answer, words) in [
        (&redis[..], &["redis"][..]),
        (&http[..], &["http"][..]),
        (b"SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n", &["not a dsd", "no dsd", "foreign", "ssh"][..]),
        (b"\x00\xff\xfe garbage \r\n", &["not a dsd", "no dsd", "foreign"][..]),
    ] {
        let (address, server) = server(&mut ports, answer).await;
        fails_with(&address, &[76], words).await;
        server.abort();
    }
}

#[tokio::test]
async fn another_protocol_version_ends_with_76() {
    let mut ports = Ports::claim();
    let answer = b"DSYNC/1 OK id=node-lock-1 role=lock cluster=- proto=7..9 ver=99.0.0\r\n";
    let (address, server) = server(&mut ports, answer).await;
    fails_with(&address, &[76], &["version", "protocol", "proto"]).await;
    server.abort();
}

#[tokio::test]
async fn a_server_that_says_nothing_ends_in_time() {
    let mut ports = Ports::claim();
    let (address, server) = server(&mut ports, b"").await;
    let begin = tokio::time::Instant::now();
    fails_with(&address, &[69, 75, 76], &["answer", "silent", "time", "greet"]).await;
    // Generous: the machine may be busy. What must not happen is an end that never comes.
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
async fn a_node_of_another_cluster_is_refused_by_the_nodes_of_this_one() {
    let mut here = Cluster::start(3).await;
    let there = Cluster::start(1).await;
    // A node of this cluster comes back with an address list that leads to the other one.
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
    // The membership on disk wins: it finds its own cluster again and the other one stays alone.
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
async fn a_plan_without_a_node_of_its_own_waits_and_says_for_whom() {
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
    shape::error(&run.expect(69).json(), 69);
    // The two others come: now there is a cluster.
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
}

/// An address was used again, for a node of another cluster: the lock would be granted in both.
#[tokio::test]
async fn endpoints_of_two_clusters_take_no_lock() {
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

/// `dsctl` without endpoints, with its contexts in that folder.
async fn by_context(folder: &Path, arguments: &[&str]) -> dsctl::Run {
    let mut command = dsctl::command("", arguments);
    command.env("XDG_CONFIG_HOME", folder).env_remove("DSCTL_ENDPOINTS");
    dsctl::run_command(command).await
}

/// The addresses of a context lead to another cluster by now: its locks are not those that were meant.
#[tokio::test]
async fn a_context_stays_with_its_cluster() {
    let (one, other) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let home = one.folder();
    let add = |at: &Cluster| {
        ["context", "add", "prod", "--endpoints", &at.endpoints()].map(str::to_owned)
    };
    let take = |name: &'static str| ["lock", "acquire", name, "--ttl", "10m"];
    let added = add(&one);
    by_context(home, &added.each_ref().map(String::as_str)).await.expect(0);
    by_context(home, &take("first")).await.expect(0);
    let file = home.join("dsctl/contexts.json");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&one.endpoints(), &other.endpoints())).unwrap();
    let refused = by_context(home, &take("second")).await;
    let said = &refused.expect(76).stderr;
    assert!(said.contains("context prod belongs to another cluster"), "{said}");
    assert_eq!(other.dsctl(&["lock", "list", "-o", "name"]).await.expect(0).stdout, "");
    // As it says.
    let added = add(&other);
    by_context(home, &added.each_ref().map(String::as_str)).await.expect(0);
    by_context(home, &take("second")).await.expect(0);
}

/// Its addresses are those of the machine that it comes from, and so are its files.
#[tokio::test]
async fn an_imported_context_leads_where_the_flag_says() {
    let [there, here] = [(); 2].map(|()| tempfile::TempDir::new().unwrap());
    let node = there.path().join("node.env");
    let lines = "NODE_ID=n\nNODE_TYPE=lock\nNODE_PORT=1\n";
    std::fs::write(&node, lines).unwrap();
    let add = ["context", "add", "prod", "-e", "127.0.0.1:1", "--node-file"];
    by_context(there.path(), &[&add[..], &[node.to_str().unwrap()]].concat()).await.expect(0);
    let exported = by_context(there.path(), &["context", "export", "prod"]).await;
    let file = here.path().join("context.json");
    std::fs::write(&file, &exported.expect(0).stdout).unwrap();
    std::fs::remove_file(node).unwrap();
    let import =
        ["context", "import", &format!("@{}", file.display()), "-o", "json"].map(str::to_owned);
    let import = import.each_ref().map(String::as_str);
    let kept = by_context(here.path(), &import).await.ok();
    assert_eq!(kept["endpoints"], serde_json::json!(["127.0.0.1:1"]));
    let moved = by_context(here.path(), &[&["-e", "127.0.0.1:2"], &import[..]].concat()).await.ok();
    assert_eq!(moved["endpoints"], serde_json::json!(["127.0.0.1:2"]));
    assert_eq!(moved["node_files"], serde_json::json!([]), "{moved}");
}

/// Twenty at once, on a file that is a link, and as many tokens on one list.
#[tokio::test]
async fn files_that_many_change_at_once_lose_nothing() {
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
            by_context(home, &["context", "add", &name, "--endpoints", "127.0.0.1:1"])
                .await
                .expect(0);
            by_context(home, &["token", "create", &name, "--role", "reader", "--file", tokens])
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

/// The change was made, and nobody may make it twice.
#[tokio::test]
async fn an_answer_that_stdout_does_not_take_is_told_on_stderr() {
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
