//! Tokens that are created or revoked at one node take effect on all nodes.

use std::fs;
use std::io::Write as _;
use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{AdminReply, AdminRequest, TokenChange};
use dsync::secure::{ClusterSecret, Token};
use dsync_core::access::{ClusterTokens, Right, TokenList};
use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::machines::{self, wait_until_all_roles_serve};
use dsync_harness::process::{Access, Cluster, Node, Plan, Redis, RedisPlan, dsctl};

const SECRET: ClusterSecret = ClusterSecret::new([5; 32]);

/// Returns the setting that gives a node a cluster secret, and makes the test use its admin token.
pub(crate) fn enable_cluster_secret() -> String {
    Access::of(&[SECRET], Right::Admin).enter();
    format!("CLUSTER_SECRET={}\n", SECRET.print())
}

pub(crate) async fn create_admin_token(endpoints: &str, name: &str, more: &[&str]) -> Token {
    let create = [&["token", "create", name, "--role", "admin", "-o", "json"], more].concat();
    Token::parse(dsctl::run(endpoints, &create).await.ok()["token"].as_str().unwrap()).unwrap()
}

/// Returns whether `node` accepts `token`, or `None` if the node is not reachable.
pub(crate) async fn accepts_token(node: &Node, token: &Token) -> Option<bool> {
    let mut ping = dsctl::command(&node.listen, &["node", "ping", &node.listen, "--count", "1"]);
    ping.env("DSCTL_TOKEN", token.expose());
    match dsctl::run_command(ping).await.code {
        0 => Some(true),
        77 => Some(false),
        _ => None,
    }
}

/// Waits until `node` is reachable, and returns whether its first reply accepts `token`.
async fn accepts_token_once_reachable(node: &Node, token: &Token) -> bool {
    wait_until("the node to listen", async || accepts_token(node, token).await).await
}

async fn assert_token_changes_reach_every_node(mut cluster: Cluster) {
    let first = cluster.nodes[0].listen.clone();
    let old = create_admin_token(&first, "old", &[]).await;
    let kept = create_admin_token(&first, "kept", &[]).await;
    for node in &cluster.nodes {
        wait_until("the node to accept it", async || {
            accepts_token(node, &old).await?.then_some(())
        })
        .await;
    }

    cluster.node(2).kill();
    let new = create_admin_token(&first, "new", &[]).await;
    dsctl::run(&first, &["token", "revoke", "old"]).await.expect(0);
    // Also kill the node that received the changes.
    cluster.node(0).kill();
    cluster.node(2).spawn();
    assert!(!accepts_token_once_reachable(&cluster.nodes[2], &old).await, "not for a moment");
    assert_eq!(accepts_token(&cluster.nodes[2], &new).await, Some(true));

    cluster.kill_all();
    cluster.node(1).wipe();
    cluster.spawn_all().await;
    for node in &cluster.nodes {
        let knows = async || accepts_token(node, &kept).await?.then_some(());
        wait_until("the node to know the tokens", knows).await;
        assert_eq!(accepts_token(node, &old).await, Some(false), "{}", node.name);
    }
    let listed = cluster.dsctl(&["token", "list", "-o", "name"]).await;
    assert_eq!(listed.expect(0).stdout, "kept\nnew\n");
    assert_revoked_name_can_be_reused(&cluster, &old).await;
}

async fn assert_revoked_name_can_be_reused(cluster: &Cluster, old: &Token) {
    let again = create_admin_token(&cluster.nodes[0].listen, "old", &[]).await;
    let answers = (
        accepts_token(&cluster.nodes[1], &again).await,
        accepts_token(&cluster.nodes[1], old).await,
    );
    assert_eq!(answers, (Some(true), Some(false)));
    cluster.dsctl(&["token", "create", "kept", "--role", "reader"]).await.expect(64);
    cluster.dsctl(&["token", "revoke", "none"]).await.expect(66);
}

#[tokio::test]
async fn token_changes_reach_every_lock_node() {
    assert_token_changes_reach_every_node(
        Cluster::start_plan(Plan { lines: enable_cluster_secret(), ..Plan::default() }).await,
    )
    .await;
}

/// A node on a new Redis serves before it has seen the format that permits cluster-wide tokens.
async fn wait_for_latest_format(node: &Node) {
    let client = client_of(vec![node.listen.clone()], "format");
    wait_until(&format!("{} to use the latest format", node.name), async || {
        let options = CallOptions { target: Some(node.name.clone()), ..CallOptions::default() };
        let answer = client.admin(AdminRequest::Formats, options).await.ok()?;
        let AdminReply::Formats(upgrade) = answer.result.ok()? else { return None };
        (upgrade.in_force == Format::LATEST).then_some(())
    })
    .await;
}

#[tokio::test]
async fn token_changes_reach_every_queue_node_on_redis() {
    let redis = Redis::start(RedisPlan::default()).await;
    let lines =
        format!("{}REDIS_HOST=127.0.0.1\nREDIS_PORT={}", enable_cluster_secret(), redis.port());
    let mut cluster = Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.spawn_all().await;
    cluster.dsctl(&["cluster", "wait", "--for", "nodes=3", "--timeout", "60s"]).await.expect(0);
    for node in &cluster.nodes {
        wait_for_latest_format(node).await;
    }
    assert_token_changes_reach_every_node(cluster).await;
}

/// Starts a cluster in which each node has its own copy of a `TOKENS_FILE` with the token `ci`.
async fn start_with_token_file_copies() -> (Cluster, Vec<String>, Token) {
    let mut cluster = Cluster::prepare(Plan { lines: enable_cluster_secret(), ..Plan::default() });
    let file = |node: &Node| node.env_file.with_extension("tokens").display().to_string();
    let files: Vec<String> = cluster.nodes.iter().map(file).collect();
    let token = create_admin_token("", "ci", &["--file", &files[0]]).await;
    let list = fs::read(&files[0]).unwrap();
    for (node, file) in cluster.nodes.iter().zip(&files) {
        fs::write(file, &list).unwrap();
        let mut settings = fs::OpenOptions::new().append(true).open(&node.env_file).unwrap();
        writeln!(settings, "TOKENS_FILE={file}").unwrap();
    }
    cluster.spawn_all().await;
    wait_until_all_roles_serve(&cluster).await;
    (cluster, files, token)
}

#[tokio::test]
async fn a_token_revoked_in_one_file_is_not_revived_by_other_copies() {
    let (mut cluster, files, token) = start_with_token_file_copies().await;
    assert_eq!(accepts_token(&cluster.nodes[2], &token).await, Some(true));
    let revoke = ["token", "revoke", "ci", "--file", &files[0], "--timeout", "30s"];
    cluster.dsctl(&revoke).await.expect(0);
    for node in &cluster.nodes {
        assert_eq!(accepts_token(node, &token).await, Some(false), "{}", node.name);
    }
    Diagnosis::run_command(&cluster.endpoints(), &["doctor", "cluster", "health", "--wait", "30s"])
        .await
        .expect_healthy();

    cluster.stop_all().await;
    fs::copy(&files[1], &files[0]).unwrap();
    cluster.spawn_all().await;
    for node in &cluster.nodes {
        assert!(!accepts_token_once_reachable(node, &token).await, "{}", node.name);
    }

    // The doctor reports the token that only one file has, and does not guess which file is right.
    create_admin_token("", "late", &["--file", &files[0]]).await;
    let differs = async || {
        let found = Diagnosis::of(&cluster.endpoints()).await.document.to_string();
        found.contains("DS-SEC-009").then_some(found).filter(|found| found.contains("late"))
    };
    let found = wait_until("the doctor to name the token", differs).await;
    assert!(!found.contains("probably"), "{found}");
}

#[tokio::test]
async fn a_file_revocation_exits_75_on_a_duplicate_name_or_without_a_quorum() {
    let mut cluster = machines::start(3, &enable_cluster_secret()).await;
    let file = cluster.folder().join("tokens").display().to_string();
    for name in ["ci", "bot"] {
        create_admin_token("", name, &["--file", &file]).await;
    }
    let namesake = create_admin_token(&cluster.endpoints(), "ci", &[]).await;
    let revoke = cluster.dsctl(&["token", "revoke", "ci", "--file", &file]).await;
    assert!(revoke.expect(75).stderr.contains("a token with the same name"), "{revoke}");
    assert!(accepts_token_once_reachable(&cluster.nodes[0], &namesake).await);

    cluster.node(1).kill();
    cluster.node(2).kill();
    let revoke = cluster.dsctl(&["token", "revoke", "bot", "--file", &file]).await;
    assert!(revoke.expect(75).stderr.contains("only 1 of 3 nodes"), "{revoke}");
}

#[tokio::test]
async fn a_revocation_sent_to_one_node_reaches_the_others() {
    let (cluster, files, token) = start_with_token_file_copies().await;
    let list = TokenList::parse(&fs::read_to_string(&files[0]).unwrap()).unwrap();
    let list = ClusterTokens::from_parts([], [list.entries[0].revocation_id()]).serialize_text();
    let options = CallOptions { timeout: Duration::from_secs(20), ..CallOptions::default() };
    let client = client_of(vec![cluster.nodes[0].listen.clone()], "admin");
    let told = client.admin(AdminRequest::Tokens(TokenChange { list }), options).await;
    told.unwrap().result.unwrap();
    for node in &cluster.nodes {
        let refuses = async || (!accepts_token(node, &token).await?).then_some(());
        wait_until("the node to refuse it", refuses).await;
    }
}

#[tokio::test]
async fn a_revocation_that_misses_a_separate_cluster_endpoint_exits_75() {
    let of = |role| Plan {
        size: 1,
        role: Some(role),
        lines: enable_cluster_secret() + "STORE=raft",
        ..Plan::default()
    };
    let locks = Cluster::start_plan(of(Role::Lock)).await;
    let mut jobs = Cluster::start_plan(of(Role::Queue)).await;
    let endpoints = format!("{},{}", locks.endpoints(), jobs.endpoints());
    let token = create_admin_token(&endpoints, "ci", &[]).await;
    jobs.kill_all();
    let revoke = dsctl::run(&endpoints, &["token", "revoke", "ci"]).await;
    assert!(revoke.expect(75).stderr.contains(&jobs.endpoints()), "{revoke}");
    // With `--file`, an unreachable endpoint is only a warning.
    let file = locks.folder().join("tokens").display().to_string();
    create_admin_token("", "bot", &["--file", &file]).await;
    let revoke = dsctl::run(&endpoints, &["token", "revoke", "bot", "--file", &file]).await;
    assert!(revoke.expect(0).stderr.contains(&jobs.endpoints()), "{revoke}");
    jobs.spawn_all().await;
    assert!(accepts_token_once_reachable(&jobs.nodes[0], &token).await);
    dsctl::run(&endpoints, &["token", "revoke", "ci"]).await.expect(0);
    assert_eq!(accepts_token(&jobs.nodes[0], &token).await, Some(false));
}

/// Creates a token, kills the last node, and returns the exit code of `token revoke --env-file`.
async fn revoke_by_node_files(nodes: &mut [&mut Node]) -> i32 {
    let files: Vec<_> = nodes.iter().map(|node| node.env_file.display().to_string()).collect();
    let endpoints: Vec<_> = nodes.iter().map(|node| node.listen.clone()).collect();
    create_admin_token(&endpoints.join(","), "ci", &[]).await;
    nodes.last_mut().unwrap().kill();
    let revoke = ["token", "revoke", "ci", "--env-file", &files.join(",")];
    dsctl::run("", &revoke).await.code
}

#[tokio::test]
async fn a_revocation_reaches_all_nodes_through_one_endpoint_per_role() {
    let of = |size, role| Plan {
        size,
        role: Some(role),
        lines: enable_cluster_secret() + "STORE=raft",
        ..Plan::default()
    };
    let locks = Cluster::start_plan(of(3, Role::Lock)).await;
    let jobs = Cluster::start_plan(of(1, Role::Queue)).await;
    let endpoints = format!("{},{}", jobs.endpoints(), locks.nodes[0].listen);
    let file = locks.folder().join("tokens").display().to_string();
    // Repeat, because the endpoint that forwards the request is chosen at random.
    for _ in 0..6 {
        create_admin_token("", "ci", &["--file", &file]).await;
        dsctl::run(&endpoints, &["token", "revoke", "ci", "--file", &file]).await.expect(0);
    }
}

#[tokio::test]
async fn a_revocation_that_cannot_be_persisted_exits_70_but_takes_effect() {
    let cluster = machines::start(1, &enable_cluster_secret()).await;
    let node = &cluster.nodes[0];
    let endpoints = cluster.endpoints();
    let tokens = [
        ("a", create_admin_token(&endpoints, "a", &[]).await),
        ("b", create_admin_token(&endpoints, "b", &[]).await),
    ];
    let file = node.data_dir.join("stored-tokens");
    // Retry, because the node may still be storing the second token and recreate the file.
    while fs::create_dir(&file).is_err() {
        fs::remove_file(&file).unwrap();
    }
    for (name, token) in &tokens {
        cluster.dsctl(&["token", "revoke", name]).await.expect(70);
        assert_eq!(accepts_token(node, token).await, Some(false), "{name}");
    }
}

#[tokio::test]
async fn only_admins_change_tokens_and_a_corrupt_token_store_prevents_startup() {
    let mut cluster = machines::start(1, &enable_cluster_secret()).await;
    create_admin_token(&cluster.endpoints(), "ci", &[]).await;
    for change in [&["token", "create", "mine", "--role", "admin"][..], &["token", "revoke", "ci"]]
    {
        let mut command = dsctl::command(&cluster.endpoints(), change);
        command.env("DSCTL_TOKEN", SECRET.token(Right::Writer).expose());
        dsctl::run_command(command).await.expect(77);
    }

    cluster.stop_all().await;
    let node = cluster.node(0);
    fs::write(node.data_dir.join("stored-tokens"), "\0\0\0").unwrap();
    node.spawn();
    assert_ne!(node.exit_code(Duration::from_secs(30)).await, 0);
    assert!(node.tail(5).contains("stored-tokens cannot be read"), "{}", node.tail(20));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_revocation_that_reaches_only_a_minority_exits_75() {
        let mut cluster = machines::start(3, &enable_cluster_secret()).await;
        let token = create_admin_token(&cluster.endpoints(), "ci", &[]).await;
        cluster.node(1).kill();
        cluster.node(2).kill();
        cluster.dsctl(&["token", "create", "more", "--role", "reader"]).await.expect(69);
        // Revoke with the token itself first, and then repeat with the admin token.
        for by in [token.clone(), SECRET.token(Right::Admin)] {
            let mut revoke = dsctl::command(&cluster.endpoints(), &["token", "revoke", "ci"]);
            revoke.env("DSCTL_TOKEN", by.expose());
            let revoke = dsctl::run_command(revoke).await;
            assert!(revoke.expect(75).stderr.contains("only 1 of 3 nodes"), "{revoke}");
            assert_eq!(accepts_token(&cluster.nodes[0], &token).await, Some(false));
        }
    }

    #[tokio::test]
    async fn token_changes_reach_every_node_with_all_roles() {
        assert_token_changes_reach_every_node(machines::start(3, &enable_cluster_secret()).await)
            .await;
    }

    #[tokio::test]
    async fn a_revocation_needs_a_node_of_each_role_in_the_node_files() {
        let mut roles = Vec::new();
        for role in [Role::Lock, Role::Cache, Role::Queue] {
            let lines = format!("{}STORE=raft\nNODE_TYPE={role}\n", enable_cluster_secret());
            let plan = Plan { size: 1, role: Some(role), lines, ..Plan::default() };
            roles.push(Cluster::start_plan(plan).await);
        }
        let mut nodes: Vec<_> = roles.iter_mut().flat_map(|role| &mut role.nodes).collect();
        assert_eq!(revoke_by_node_files(&mut nodes).await, 75);
        let mut all_roles = machines::start(3, &enable_cluster_secret()).await;
        assert_eq!(
            revoke_by_node_files(&mut all_roles.nodes.iter_mut().collect::<Vec<_>>()).await,
            0
        );
    }
}
