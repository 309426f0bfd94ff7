//! Every key of the configuration, wrong on one node.
#![expect(clippy::wildcard_enum_match_arm, reason = "most keys are wrong in the same way")]

use dsync_core::config::{Agreement, Key};
use dsync_core::node::Role;

use super::{assert_none, chosen, found, mended, nodes, redis};

/// Values that a node refuses, or with which it differs from the others.
fn wrong(key: Key) -> Vec<&'static str> {
    let refused = match key {
        // The harness gives it as a flag: a test of its own has it.
        Key::NodeType => return Vec::new(),
        Key::NodeHost => return vec!["?", "192.0.2.1"],
        Key::DataDir => return vec!["~/data", "/dev/null/data"],
        Key::RedisHost => return vec!["?", "127.0.0.9"],
        Key::RedisPort => return vec!["?", "1"],
        Key::RedisTls => return vec!["?", "true"],
        Key::RedisSentinels | Key::RedisCluster => return vec!["?", "127.0.0.1:1"],
        Key::LogLevel => "dsd=loud",
        _ => "?",
    };
    let differs = match key {
        _ if key.agreement() != Agreement::Equal => return vec![refused],
        // Another store leaves its files behind.
        Key::Store => return vec![refused],
        Key::RedisDb | Key::LockDelayMs => "3",
        Key::RedisAllowUnsafe => "true",
        Key::Http => "false",
        Key::RaftHeartbeatMs => "50",
        Key::RaftElectionMinMs => "400",
        Key::CachePolicy => "lru",
        Key::WritePolicy => "back",
        Key::CacheBytes | Key::CacheMemoryBytes | Key::MaxArrivingBytes => "33554433",
        Key::MaxNodes | Key::MaxInFlight | Key::MaxUngreetedPerAddress => "99",
        _ => "2500",
    };
    vec![refused, differs]
}

/// The role that uses a key; queue nodes are on Redis here.
fn role_of(key: Key) -> Role {
    let all = [(Role::Lock, false), (Role::Cache, false)];
    all.into_iter().find(|(role, on)| key.is_used(*role, *on)).map_or(Role::Queue, |(role, _)| role)
}

async fn each_key_of(role: Role, every: usize) {
    let redis = redis(&[]).await;
    let mut cluster = nodes(role, Some(&redis).filter(|_| role == Role::Queue));
    mended(&mut cluster).await;
    let keys = Key::ALL.into_iter().filter(|key| role_of(*key) == role);
    let cases = keys.flat_map(|key| wrong(key).into_iter().map(move |value| (key.name(), value)));
    let name = cluster.nodes[2].name.clone();
    let mut failures = Vec::new();
    for (key, value) in chosen(cases, every) {
        cluster.node(2).kill();
        cluster.node(2).environment = vec![(key.to_owned(), value.to_owned())];
        cluster.node(2).spawn();
        failures.extend(found(&cluster, &format!("{key}={value}"), &[&name, key]).await);
        cluster.node(2).kill();
        cluster.node(2).environment.clear();
        mended(&mut cluster).await;
    }
    assert_none(&failures);
}

#[tokio::test]
async fn of_lock_nodes() {
    each_key_of(Role::Lock, 11).await;
}

#[tokio::test]
async fn of_queue_nodes() {
    each_key_of(Role::Queue, 7).await;
}

#[tokio::test]
async fn of_cache_nodes() {
    each_key_of(Role::Cache, 9).await;
}

#[tokio::test]
async fn a_node_with_another_role_a_misspelt_key_and_few_files() {
    let mut cluster = nodes(Role::Lock, None);
    cluster.node(2).role = Role::Queue;
    cluster.spawn_all().await;
    let mut failures =
        Vec::from_iter(found(&cluster, "role", &["node-lock-3", "NODE_TYPE=lock"]).await);
    cluster.node(2).kill();
    cluster.node(2).wipe();
    cluster.node(2).role = Role::Lock;
    cluster.node(2).edit("STORE=raft", "LOCK_DELAY=0");
    mended(&mut cluster).await;
    failures.extend(found(&cluster, "typo", &["node-lock-3", "did you mean LOCK_DELAY_MS"]).await);
    cluster.node(2).kill();
    cluster.node(2).edit("LOCK_DELAY=0", "");
    cluster.node(1).kill();
    cluster.node(1).ulimit = Some("-n 64".to_owned());
    mended(&mut cluster).await;
    failures.extend(found(&cluster, "files", &["node-lock-2", "only 64 files", "ulimit"]).await);
    assert_none(&failures);
}
