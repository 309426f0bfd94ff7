//! Sets each configuration key to a wrong value on one node, and checks the doctor's diagnosis.
#![expect(clippy::wildcard_enum_match_arm, reason = "most keys are wrong in the same way")]

use dsync_core::config::{Agreement, Key};
use dsync_core::node::Role;

use super::{
    assert_no_failures, check_root_cause, prepare_nodes, redis, sample_cases, start_until_healthy,
};

/// Returns values for `key` that a node rejects, or that make it disagree with the other nodes.
fn wrong_values(key: Key) -> Vec<&'static str> {
    let refused = match key {
        // The harness passes the node type as a flag, so a separate test covers it.
        Key::NodeType => return Vec::new(),
        Key::NodeHost => return vec!["?", "192.0.2.1"],
        Key::DataDir => return vec!["~/data", "/dev/null/data"],
        Key::RedisHost => return vec!["?", "127.0.0.9"],
        Key::RedisPort => return vec!["?", "1"],
        Key::RedisTls => return vec!["?", "true"],
        Key::RedisSentinels | Key::RedisCluster => return vec!["?", "127.0.0.1:1"],
        Key::CacheEvict => "16",
        Key::LogLevel => "dsd=loud",
        _ => "?",
    };
    let differs = match key {
        _ if key.agreement() != Agreement::Equal => return vec![refused],
        // Switching to another store would leave its files behind for later cases.
        Key::Store => return vec![refused],
        Key::RedisDb | Key::LockDelayMs | Key::CacheEvict => "3",
        Key::RedisAllowUnsafe => "true",
        Key::Http => "false",
        Key::RaftHeartbeatMs => "50",
        Key::RaftElectionMinMs => "400",
        Key::CacheMemoryBytes | Key::MaxArrivingBytes => "33554433",
        Key::MaxNodes | Key::MaxInFlight | Key::MaxUngreetedPerAddress => "99",
        _ => "2500",
    };
    vec![refused, differs]
}

/// Returns a role that uses `key`. Queue nodes use Redis in these tests.
fn role_of(key: Key) -> Role {
    let all = [(Role::Lock, false), (Role::Cache, false)];
    all.into_iter().find(|(role, on)| key.is_used(*role, *on)).map_or(Role::Queue, |(role, _)| role)
}

async fn check_wrong_settings(role: Role, every: usize) {
    let redis = redis(&[]).await;
    let mut cluster = prepare_nodes(role, (role == Role::Queue).then_some(&redis));
    start_until_healthy(&mut cluster).await;
    let keys = Key::ALL.into_iter().filter(|key| role_of(*key) == role);
    let cases =
        keys.flat_map(|key| wrong_values(key).into_iter().map(move |value| (key.name(), value)));
    let name = cluster.nodes[2].name.clone();
    let mut failures = Vec::new();
    for (key, value) in sample_cases(cases, every) {
        cluster.node(2).kill();
        cluster.node(2).environment = vec![(key.to_owned(), value.to_owned())];
        cluster.node(2).spawn();
        failures.extend(check_root_cause(&cluster, &format!("{key}={value}"), &[&name, key]).await);
        cluster.node(2).kill();
        cluster.node(2).environment.clear();
        start_until_healthy(&mut cluster).await;
    }
    assert_no_failures(&failures);
}

#[tokio::test]
async fn wrong_settings_of_lock_nodes_are_diagnosed() {
    check_wrong_settings(Role::Lock, 11).await;
}

#[tokio::test]
async fn wrong_settings_of_queue_nodes_are_diagnosed() {
    check_wrong_settings(Role::Queue, 7).await;
}

#[tokio::test]
async fn wrong_settings_of_cache_nodes_are_diagnosed() {
    check_wrong_settings(Role::Cache, 9).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_wrong_role_a_misspelled_key_and_a_low_file_limit_are_diagnosed() {
        let mut cluster = prepare_nodes(Role::Lock, None);
        cluster.node(2).role = Role::Queue;
        cluster.spawn_all().await;
        let mut failures = Vec::from_iter(
            check_root_cause(&cluster, "role", &["node-lock-3", "NODE_TYPE=lock"]).await,
        );
        cluster.node(2).kill();
        cluster.node(2).wipe();
        cluster.node(2).role = Role::Lock;
        cluster.node(2).edit_env_file("STORE=raft", "LOCK_DELAY=0");
        start_until_healthy(&mut cluster).await;
        failures.extend(
            check_root_cause(&cluster, "typo", &["node-lock-3", "did you mean LOCK_DELAY_MS"])
                .await,
        );
        cluster.node(2).kill();
        cluster.node(2).edit_env_file("LOCK_DELAY=0", "");
        cluster.node(1).kill();
        cluster.node(1).ulimit = Some("-n 64".to_owned());
        start_until_healthy(&mut cluster).await;
        failures.extend(
            check_root_cause(&cluster, "files", &["node-lock-2", "only 64 files", "ulimit"]).await,
        );
        assert_no_failures(&failures);
    }
}
