//! Tests rotating the secret under Compose. It restarts containers for minutes, so only `tests/run
//! --long` runs it. `process/security/secrets.rs` has the same steps without containers.

use dsync::secure::ClusterSecret;
use dsync_harness::process::compose::Compose;
use dsync_harness::process::steps::{Steps, assert_only_new_secret_works};

/// Follows docs/operate/secrets.md while lock and queue clients are active. The cache nodes are
/// left out, because each restart takes time.
#[tokio::test]
async fn the_documented_steps_rotate_the_secret_under_compose() {
    const NODES: [&str; 6] = [
        "node_lock_1",
        "node_lock_2",
        "node_lock_3",
        "node_queue_1",
        "node_queue_2",
        "node_queue_3",
    ];
    let compose = Compose::of("docker-compose.yml");
    let start = [&["up", "-d", "--no-build"][..], &NODES].concat();
    compose.run(&start);
    // Wait for the nodes and for Redis.
    compose.wait_healthy(NODES.len() + 1).await;
    compose.use_cluster_credentials();
    let secret = || {
        let text = compose.run(&["exec", "-T", "node_lock_1", "cat", "/etc/dsync/cluster.secret"]);
        ClusterSecret::parse(&text).expect("a secret")
    };
    let old = secret();
    let home = tempfile::TempDir::new().expect("a home");
    let follow = async |commands: String| {
        let mut shell = compose.shell(home.path(), &commands);
        let output = tokio::task::spawn_blocking(move || shell.output()).await;
        let output = output.expect("it ends").expect("there is a shell");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{commands}\n{said}");
    };
    let export =
        "docker-compose -f docker/docker-compose.yml exec -T node_lock_1 dsctl context export";
    follow(format!("{export} | dsctl context import -")).await;
    let endpoints: Vec<String> =
        [8001, 8002, 8003, 9001, 9002, 9003].map(|port| format!("127.0.0.1:{port}")).to_vec();
    let mut steps = Steps::read("Compose");
    steps.site = format!("{}nodes='{}'\n", steps.site, NODES.join(" "));
    steps.run_all(&endpoints, home.path(), follow).await;
    let new = secret();
    assert_only_new_secret_works(&old, &new, &endpoints.join(",")).await;
    let opens = |secret: &ClusterSecret| {
        let password = secret.redis_password();
        let ping = ["redis-cli", "--user", "dsync", "--pass", &password, "PING"];
        compose.run(&[&["exec", "-T", "redis"], &ping[..]].concat()).contains("PONG")
    };
    assert!(opens(&new) && !opens(&old));
    // Running `init` again must accept the rotated secret.
    compose.run(&start);
    compose.wait_healthy(NODES.len() + 1).await;
}
