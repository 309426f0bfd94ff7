//! Clusters with a secret: unauthenticated clients, token roles and token files.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use dsync::secure::{ClusterSecret, Token};
use dsync_core::access::Right;
use dsync_harness::process::node::{Node, http_get};
use dsync_harness::process::{Access, Cluster, Plan, dsctl};
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret::new([byte; 32])
}

/// Returns node settings with the cluster secret `secret(now)` and an optional tokens file.
fn security_settings(now: u8, tokens: Option<&Path>) -> String {
    let tokens = tokens.map(|file| format!("TOKENS_FILE={}\n", file.display()));
    let now = format!("CLUSTER_SECRET={}\n", secret(now).print());
    now + &tokens.unwrap_or_default()
}

async fn start_closed_cluster(tokens: Option<&Path>) -> Cluster {
    Access::of(&[secret(1)], Right::Admin).enter();
    Cluster::start_plan(Plan { lines: security_settings(1, tokens), ..Plan::default() }).await
}

/// Runs `dsctl` with the credentials in `access`, or without any.
async fn run_as(cluster: &Cluster, access: Option<&Access>, arguments: &[&str]) -> dsctl::Run {
    let mut command = dsctl::command(&cluster.endpoints(), arguments);
    command.env_remove("DSCTL_TOKEN").env_remove("DSCTL_AUTHORITY");
    if let Some(access) = access {
        command.envs(access.variables());
    }
    dsctl::run_command(command).await
}

/// Checks that the node closes connections without valid TLS, and does not reveal its name.
async fn assert_plaintext_is_rejected(node: &Node) {
    for said in [
        "DSYNC/1 plane=peer id=node-lock-9 ver=1\r\n",
        "GET / HTTP/1.1\r\n\r\n",
        "PING\r\n",
        "\x16\x03\x01\x00\x05hello",
        "\0\0\0\0\0\0",
    ] {
        let mut stream = TcpStream::connect(&node.listen).await.unwrap();
        stream.write_all(said.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer);
        let read = tokio::time::timeout(Duration::from_secs(10), read).await;
        // A reset is acceptable. Only a connection that stays open fails the test.
        assert!(read.is_ok(), "{said:?} is kept waiting");
        let answer = String::from_utf8_lossy(&answer);
        assert!(!answer.contains(&node.name) && !answer.contains(" OK "), "{said:?}: {answer}");
    }
}

/// Checks that neither the log nor the command line contains the secret or a derived credential.
fn assert_no_secret_leaked(node: &Node) {
    let pid = node.pid().unwrap();
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap();
    let all = node.logged() + &String::from_utf8_lossy(&line);
    let mut secrets: Vec<String> =
        Right::ALL.map(|right| secret(1).token(right).expose().to_owned()).to_vec();
    secrets.extend([secret(1).print(), secret(1).redis_password()]);
    for one in secrets {
        assert!(!all.contains(&one), "{} tells a secret", node.name);
    }
}

/// Fetches `path` from a node's metrics port over HTTPS, under the host name `dsync`. Returns
/// curl's stdout and stderr.
fn curl(metrics: &str, path: &str, arguments: &[&str]) -> String {
    let port = metrics.rsplit(':').next().unwrap();
    let there = format!("dsync:{port}:127.0.0.1:{port}");
    let url = format!("https://dsync:{port}{path}");
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--max-time", "20", "--connect-to", &there, &url]);
    let run = command.args(arguments).output().expect("curl: apt-get install curl");
    String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned()
}

/// Follows the instructions in docs/reference/metrics.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_are_served_over_tls_and_require_a_token() {
    let cluster = start_closed_cluster(None).await;
    let folder = tempfile::TempDir::new().unwrap();
    let authority = folder.path().join("dsync.pem").display().to_string();
    let reader = Access::of(&[secret(1)], Right::Reader);
    let ca = run_as(&cluster, Some(&reader), &["ca"]).await;
    std::fs::write(&authority, &ca.expect(0).stdout).unwrap();
    let create = ["token", "create", "prometheus", "--role", "monitor", "-o", "name"];
    let token = Token::parse(cluster.dsctl(&create).await.expect(0).stdout.trim()).unwrap();
    let bearer = format!("Authorization: Bearer {}", token.expose());
    let is_healthy = async || {
        let mut doctor =
            dsctl::command(&cluster.endpoints(), &["doctor", "cluster", "health", "-o", "nagios"]);
        doctor.env("DSCTL_TOKEN", token.expose());
        let run = dsctl::run_command(doctor).await;
        println!("{run}");
        (run.code == 0).then_some(())
    };
    cluster.wait_until("a healthy verdict", is_healthy).await;
    for Node { metrics, listen, .. } in &cluster.nodes {
        let get = |address, path| curl(address, path, &["--cacert", &authority, "-H", &bearer]);
        let has_metrics =
            async || get(metrics, "/metrics").contains("\ndsync_build_info").then_some(());
        cluster.wait_until("the node to know the token", has_metrics).await;
        for path in ["/v1/lock/list", "/v1/cache/get/session", "/v1/queue/peek/mails"] {
            let page = get(listen, path);
            assert!(page.contains("denied"), "{path}: {page}");
        }
        let page = curl(metrics, "/metrics", &["--cacert", &authority]);
        assert!(page.contains("a token is required"), "{page}");
        let authorization = format!("Bearer {}", token.expose());
        let request = format!("GET /metrics HTTP/1.0\r\nAuthorization: {authorization}\r\n\r\n");
        let mut plain = std::net::TcpStream::connect(metrics).unwrap();
        std::io::Write::write_all(&mut plain, request.as_bytes()).unwrap();
        let page = std::io::read_to_string(plain).unwrap();
        assert!(page.starts_with("HTTP/1.0 400") && page.contains("unencrypted"), "{page}");
        let page = curl(metrics, "/livez", &[]);
        assert!(page.starts_with("curl: (60)"), "an unknown authority counts: {page}");
    }
}

/// A token from a file stops working soon after it is revoked, even on open connections.
#[tokio::test]
async fn a_file_token_works_until_it_is_revoked() {
    let folder = tempfile::TempDir::new().unwrap();
    let file: PathBuf = folder.path().join("tokens");
    let path = file.to_str().unwrap();
    let make = ["token", "create", "ci", "--role", "writer", "--file", path, "-o", "json"];
    let made = dsctl::run("", &make).await.ok();
    let token = Token::parse(made["token"].as_str().unwrap()).unwrap();
    assert!(
        !std::fs::read_to_string(&file).unwrap().contains(token.expose()),
        "the file has a hash"
    );
    let bot = dsctl::run("", &["token", "create", "bot", "--role", "reader", "--file", path]).await;
    let bot = bot.expect(0).stdout.split_whitespace().find_map(|word| Token::parse(word).ok());
    let cluster = start_closed_cluster(Some(&file)).await;
    let [ci, bot] = [token, bot.unwrap()]
        .map(|token| Access { token, ..Access::of(&[secret(1)], Right::Admin) });
    run_as(&cluster, Some(&ci), &["lock", "acquire", "b"]).await.expect(0);
    let hello = dsync::preamble::ClientHello {
        plane: dsync::preamble::Plane::Client,
        id: "ci".to_owned(),
        version: "1".to_owned(),
        auth: None,
    };
    let net = ci.net();
    let open =
        dsync::NodeConnection::open(&net, &cluster.nodes[0].listen, &hello, Duration::from_secs(5));
    let open = open.await.unwrap();
    // Revoke the token through a symlink to the file.
    let link = folder.path().join("link");
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let link = link.to_str().unwrap();
    let revoked = cluster.dsctl(&["token", "revoke", "ci", "--file", link]).await;
    assert!(revoked.expect(0).stderr.contains("3 of 3 nodes already refuse it"), "{revoked}");
    tokio::time::timeout(Duration::from_secs(10), open.closed()).await.unwrap();
    run_as(&cluster, Some(&ci), &["lock", "acquire", "c"]).await.expect(77);
    // Deleting the file invalidates all of its tokens.
    run_as(&cluster, Some(&bot), &["lock", "list"]).await.expect(0);
    std::fs::remove_file(&file).unwrap();
    let refused =
        async || (run_as(&cluster, Some(&bot), &["lock", "list"]).await.code == 77).then_some(());
    cluster.wait_until("the other one to count no more", refused).await;
}

/// If the tokens file were not world-readable, nodes that run as another user could not read it,
/// and would keep accepting a revoked token.
#[tokio::test]
async fn the_tokens_file_stays_world_readable_with_any_umask() {
    use std::os::unix::fs::MetadataExt as _;
    let folder = tempfile::TempDir::new().unwrap();
    let file = folder.path().join("tokens");
    for name in ["first", "second"] {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"umask 077; exec "$0" token create "$1" --role reader --file "$2""#]);
        shell.arg(dsync_harness::process::binaries::dsctl()).arg(name).arg(&file).env_clear();
        dsctl::run_command(shell).await.expect(0);
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o644, "after the {name} token");
    }
}

/// Starts a proxy to `to`. Returns its address, and the bytes that each client has sent.
async fn start_recording_proxy(to: String) -> (String, Arc<Mutex<Vec<Vec<u8>>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let said: Arc<Mutex<Vec<Vec<u8>>>> = Arc::default();
    let kept = Arc::clone(&said);
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let (mut from_caller, mut to_caller) = caller.into_split();
            let (mut from_node, mut to_node) = TcpStream::connect(&to).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_caller).await });
            let kept = Arc::clone(&kept);
            tokio::spawn(async move {
                let mut all = Vec::new();
                let mut buffer = [0; 4_096];
                while let Ok(count @ 1..) = from_caller.read(&mut buffer).await {
                    let read = buffer.get(..count).unwrap();
                    all.extend_from_slice(read);
                    to_node.write_all(read).await.unwrap();
                }
                kept.lock().push(all);
            });
        }
    });
    (address, said)
}

/// Replaying the recorded bytes of an authorized client must not repeat its request.
#[tokio::test]
async fn replaying_a_recorded_connection_has_no_effect() {
    let cluster = start_closed_cluster(None).await;
    let node = cluster.nodes[0].listen.clone();
    let (address, said) = start_recording_proxy(node.clone()).await;
    dsctl::run(&address, &["lock", "acquire", "a", "--ttl", "10m"]).await.expect(0);
    let held = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
    let token = held["holders"][0]["token"].as_str().unwrap().to_owned();
    cluster.dsctl(&["lock", "release", "a", "--token", &token]).await.expect(0);
    let ended = async || (!said.lock().is_empty()).then_some(());
    cluster.wait_until("a session that is over", ended).await;
    let sessions = said.lock().clone();
    for session in sessions {
        let mut again = TcpStream::connect(&node).await.unwrap();
        // The node may close the connection during the replay.
        drop(again.write_all(&session).await);
        let mut answer = Vec::new();
        let read = again.read_to_end(&mut answer);
        let read = tokio::time::timeout(Duration::from_secs(10), read).await;
        assert!(read.is_ok(), "a replay is kept waiting");
    }
    let locks = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
    assert_eq!(locks["items"].as_array().map(Vec::len), Some(0), "{locks}");
}

/// The log explains why the node is rejected, and the node joins once it has the right secret.
#[tokio::test]
async fn a_node_with_a_different_secret_cannot_join() {
    Access::of(&[secret(1)], Right::Admin).enter();
    let plan = Plan { lines: security_settings(1, None), ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.nodes[2].edit_env_file(&secret(1).print(), &secret(2).print());
    cluster.spawn_all().await;
    cluster
        .wait_until("the reason in a log", async || {
            cluster.nodes[0].logged().contains("a different CLUSTER_SECRET").then_some(())
        })
        .await;
    assert!(cluster.leader().await.is_none(), "a cluster forms of all its nodes");
    cluster.nodes[2].signal(Signal::TERM);
    cluster.nodes[2].exit_code(Duration::from_secs(20)).await;
    cluster.nodes[2].edit_env_file(&secret(2).print(), &secret(1).print());
    cluster.nodes[2].spawn();
    cluster.wait_for_leader().await;
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn strangers_are_denied_and_tokens_are_limited_to_their_role() {
        let cluster = start_closed_cluster(None).await;
        let held =
            cluster.dsctl(&["lock", "acquire", "a", "--ttl", "10m", "-o", "json"]).await.ok();
        let token = held["token"].as_str().unwrap().to_owned();
        let force = ["lock", "force-release", "a", "--token", &token, "--reason", "test"];
        for question in [&["lock", "list"][..], &["ca"]] {
            let nobody = run_as(&cluster, None, question).await;
            assert!(nobody.expect(77).stderr.contains("dsctl token create NAME"), "{nobody}");
        }
        let other = Access::of(&[secret(2)], Right::Admin);
        let other = run_as(&cluster, Some(&other), &["lock", "list"]).await;
        assert!(other.expect(77).stderr.contains("a different CLUSTER_SECRET"), "{other}");
        let forged = Access {
            token: secret(2).token(Right::Admin),
            ..Access::of(&[secret(1)], Right::Admin)
        };
        run_as(&cluster, Some(&forged), &["lock", "list"]).await.expect(77);
        let [reader, writer] =
            [Right::Reader, Right::Writer].map(|right| Access::of(&[secret(1)], right));
        run_as(&cluster, Some(&reader), &["lock", "list"]).await.expect(0);
        let denied = run_as(&cluster, Some(&reader), &["lock", "acquire", "b"]).await;
        assert!(denied.expect(77).stderr.contains("needs a token with role writer"), "{denied}");
        run_as(&cluster, Some(&writer), &["lock", "acquire", "b"]).await.expect(0);
        run_as(&cluster, Some(&writer), &force).await.expect(77);
        run_as(&cluster, Some(&writer), &["raft", "transfer", "node-lock-2"]).await.expect(77);
        cluster.dsctl(&force).await.expect(0);
        let logs: String = cluster.nodes.iter().map(Node::logged).collect();
        let audit = logs.lines().find(|line| line.contains("admin action: force-release a"));
        assert!(audit.is_some_and(|line| line.contains("the cluster's admin token")), "{audit:?}");
        for node in &cluster.nodes {
            assert_plaintext_is_rejected(node).await;
            assert_no_secret_leaked(node);
            assert!(http_get(&node.metrics, "/metrics").await.starts_with("HTTP/1.1 401"));
            // Two nodes were enough for the commands above, so this one may not be ready yet.
            let is_ready = async || {
                http_get(&node.metrics, "/readyz").await.starts_with("HTTP/1.1 200").then_some(())
            };
            cluster.wait_until(&format!("{} to be ready", node.name), is_ready).await;
        }
    }
}

mod long {
    use super::*;

    /// `dsctl` replaces the tokens file as a whole, so a node that uses a hard link keeps the old file.
    #[tokio::test]
    async fn doctor_reports_a_node_with_a_stale_or_invalid_tokens_file() {
        let folder = tempfile::TempDir::new().unwrap();
        let [file, linked] = ["tokens", "linked"].map(|name| folder.path().join(name));
        let path = file.to_str().unwrap();
        for name in ["ci", "bot"] {
            let make = ["token", "create", name, "--role", "writer", "--file", path];
            dsctl::run("", &make).await.expect(0);
        }
        std::fs::hard_link(&file, &linked).unwrap();
        Access::of(&[secret(1)], Right::Admin).enter();
        let plan = Plan { lines: security_settings(1, Some(&file)), ..Plan::default() };
        let mut cluster = Cluster::prepare(plan);
        cluster.nodes[2].edit_env_file(path, linked.to_str().unwrap());
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        let revoked = cluster.dsctl(&["token", "revoke", "ci", "--file", path]).await;
        assert!(revoked.expect(0).stderr.contains("3 of 3 nodes already refuse it"), "{revoked}");
        cluster
            .dsctl(&["token", "create", "new", "--role", "writer", "--file", path])
            .await
            .expect(0);
        let health = ["doctor", "cluster", "health", "-o", "json"];
        let differs =
            async || cluster.dsctl(&health).await.stdout.contains("DS-SEC-009").then_some(());
        cluster.wait_until("the doctor to tell that they differ", differs).await;
        // If the file has an invalid line, the node keeps its previous tokens.
        std::fs::write(&linked, "writer bot\n").unwrap();
        let broken =
            async || cluster.dsctl(&health).await.stdout.contains("DS-SEC-008").then_some(());
        cluster.wait_until("the doctor to tell of it", broken).await;
        // Copying the current file over the broken one clears both findings.
        std::fs::copy(&file, &linked).unwrap();
        let repaired =
            async || (!cluster.dsctl(&health).await.stdout.contains("DS-SEC-00")).then_some(());
        cluster.wait_until("the doctor to find nothing", repaired).await;
    }
}
