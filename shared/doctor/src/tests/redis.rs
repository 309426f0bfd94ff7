use dsync_core::problem::CheckId;

use super::*;

fn redis(run: &str) -> RedisObservation {
    RedisObservation {
        address: "redis:6379".to_owned(),
        class: RedisClass::Ok,
        detail: "PONG".to_owned(),
        run_id: Some(run.to_owned()),
        version: Some("7.0.15".to_owned()),
        replica: Some(false),
        aof: Some(true),
        disk_fault: None,
        eviction: Some("noeviction".to_owned()),
        used: Some(1_000),
        limit: Some(0),
        clock_ahead_ms: Some(3),
        refuses_writes: None,
        ping_us: Some(90),
        ..RedisObservation::default()
    }
}

fn queue(number: usize, redis: RedisObservation) -> NodeObservation {
    NodeObservation {
        node: format!("queue-{number}"),
        role: Role::Queue,
        reached: format!("h:900{number}"),
        address: format!("h:900{number}"),
        listen: format!("h:900{number}"),
        settings: [("STORE".to_owned(), "redis".to_owned())].into(),
        dials: std::collections::BTreeMap::new(),
        raft: Vec::new(),
        run: (1, 100 + u32::try_from(number).unwrap()),
        // If a new connection fails, the node's existing connection fails too.
        state: if redis.class == RedisClass::Ok { "serving" } else { "no-store" }.to_owned(),
        redis: Some(redis),
        ..node(1)
    }
}

pub(super) fn with_redis(change: impl Fn(&mut RedisObservation)) -> Observations {
    let mut observed = healthy_cluster();
    for number in 1..=3 {
        let mut one = redis("aaa");
        change(&mut one);
        observed.nodes.push(queue(number, one));
    }
    observed
}

#[test]
fn healthy_redis_has_no_finding() {
    let report = diagnose_and_validate(&with_redis(|_| {}));
    assert_eq!(findings(&report), [], "{report:#?}");
    assert!(report.checks.iter().any(|check| check.id == CheckId::RedisAnswers));
}

#[test]
fn unusable_redis_is_reported_once_for_all_nodes() {
    for (class, id) in [
        (RedisClass::Refused, CheckId::RedisAnswers),
        (RedisClass::Dns, CheckId::RedisAnswers),
        (RedisClass::Timeout, CheckId::RedisAnswers),
        (RedisClass::Auth, CheckId::RedisPassword),
        (RedisClass::Foreign, CheckId::ServerIsRedis),
        (RedisClass::Protected, CheckId::RedisAccess),
        (RedisClass::Denied, CheckId::RedisAccess),
    ] {
        let report = assert_root_cause_is(
            &with_redis(|redis| redis.class = class),
            Verdict::Failed,
            id,
            Some("queue-1"),
        );
        assert_eq!(findings(&report).len(), 1, "three nodes, one finding: {report:#?}");
    }
    let loading = with_redis(|redis| redis.class = RedisClass::Loading);
    assert_root_cause_is(&loading, Verdict::Failed, CheckId::RedisLoaded, Some("queue-1"));
}

/// The fix names the node with the wrong setting, and the value that the others use.
#[test]
fn node_with_a_wrong_redis_setting_is_the_root_cause() {
    for (class, port, id, fix) in [
        (RedisClass::Refused, "6399", CheckId::RedisAnswers, "set REDIS_PORT=6379 for queue-2"),
        (RedisClass::Foreign, "80", CheckId::ServerIsRedis, "set REDIS_PORT=6379 for queue-2"),
        (
            RedisClass::Auth,
            "6379",
            CheckId::RedisPassword,
            "REDIS_PASSWORD of queue-2 as on queue-1",
        ),
        (RedisClass::Timeout, "6379", CheckId::RedisAnswers, "let queue-2 reach Redis"),
    ] {
        let mut observed = with_redis(|_| {});
        let address = format!("redis:{port}");
        observed.nodes[4] =
            queue(2, RedisObservation { address, class, ..RedisObservation::default() });
        for (at, port) in [(3, "6379"), (4, port), (5, "6379")] {
            set(&mut observed.nodes[at], "REDIS_PORT", port);
        }
        let root = assert_root_cause_is(&observed, Verdict::Failed, id, Some("queue-2"))
            .root_cause
            .unwrap();
        assert!(
            root.summary.starts_with("queue-2 cannot use") && root.fix.contains(fix),
            "{root:?}"
        );
    }
}

#[test]
fn node_with_a_different_store_or_database_is_a_failure() {
    let mut observed = with_redis(|_| {});
    observed.nodes[4].redis = None;
    observed.nodes[4].settings.insert("STORE".to_owned(), "raft".to_owned());
    for at in [3, 5] {
        set(&mut observed.nodes[at], "REDIS_HOST", "redis");
    }
    let root =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::SameRedis, Some("queue-2"))
            .root_cause
            .unwrap();
    assert!(
        root.fix.starts_with("set REDIS_HOST=redis for queue-2") && root.fix.contains("the others"),
        "{root:?}"
    );
    let mut observed = with_redis(|_| {});
    for (at, db) in [(3, "0"), (4, "0"), (5, "1")] {
        set(&mut observed.nodes[at], "REDIS_DB", db);
    }
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::SameRedis, Some("queue-3"));
}

#[test]
fn two_clusters_sharing_a_redis_database_is_a_warning() {
    let lists = |observed: &mut Observations, peers: [&str; 3]| {
        for (node, peers) in observed.nodes[3..].iter_mut().zip(peers) {
            node.settings.insert("PEER_ADDRESSES".to_owned(), peers.to_owned());
        }
    };
    let mut observed = with_redis(|_| {});
    lists(&mut observed, ["h:9002", "h:9001", "h:9009"]);
    assert_root_cause_is(
        &observed,
        Verdict::Degraded,
        CheckId::SharedRedisDatabase,
        Some("queue-3"),
    );
    // A node without peers finds the others through Redis, and chained lists form one cluster.
    for peers in [["h:9002", "h:9001", ""], ["h:9002", "h:9003", "h:9009"]] {
        lists(&mut observed, peers);
        assert!(
            findings(&diagnose_and_validate(&observed))
                .iter()
                .all(|(id, _)| *id != CheckId::SharedRedisDatabase)
        );
    }
}

#[test]
fn redis_without_aof_fsync_is_a_warning() {
    let observed = with_redis(|redis| redis.never_syncs = true);
    let root = assert_root_cause_is(
        &observed,
        Verdict::Degraded,
        CheckId::RedisPersistence,
        Some("queue-1"),
    )
    .root_cause
    .unwrap();
    assert!(root.fix.contains("appendfsync always"), "{root:?}");
}

#[test]
fn loopback_redis_host_in_a_container_is_a_failure() {
    let mut observed = with_redis(|redis| {
        redis.class = RedisClass::Refused;
        redis.address = "localhost:6379".to_owned();
    });
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::RedisAnswers, Some("queue-1"));
    for node in &mut observed.nodes {
        node.container = Some(true);
    }
    let report = assert_root_cause_is(
        &observed,
        Verdict::Failed,
        CheckId::RedisHostInContainer,
        Some("queue-1"),
    );
    assert!(report.root_cause.unwrap().fix.starts_with("REDIS_HOST=redis"));
}

#[test]
fn unsafe_redis_states_and_settings_are_reported() {
    type Change = fn(&mut RedisObservation);
    let cases: [(Change, Verdict, CheckId); 9] = [
        (|r| r.replica = Some(true), Verdict::Failed, CheckId::RedisAcceptsWrites),
        (
            |r| r.refuses_writes = Some("READONLY".to_owned()),
            Verdict::Failed,
            CheckId::RedisAcceptsWrites,
        ),
        (
            |r| r.refuses_writes = Some("OOM command not".to_owned()),
            Verdict::Failed,
            CheckId::RedisMemory,
        ),
        (|r| r.refuses_writes = Some("MISCONF".to_owned()), Verdict::Failed, CheckId::RedisDisk),
        (|r| (r.used, r.limit) = (Some(95), Some(100)), Verdict::Degraded, CheckId::RedisMemory),
        (
            |r| r.disk_fault = Some("aof_last_write_status:err".to_owned()),
            Verdict::Failed,
            CheckId::RedisDisk,
        ),
        (|r| r.aof = Some(false), Verdict::Degraded, CheckId::RedisPersistence),
        (|r| r.eviction = Some("allkeys-lru".to_owned()), Verdict::Failed, CheckId::RedisEviction),
        (|r| r.version = Some("5.0.7".to_owned()), Verdict::Failed, CheckId::RedisVersion),
    ];
    for (change, verdict, id) in cases {
        assert_root_cause_is(&with_redis(change), verdict, id, Some("queue-1"));
    }
    assert_root_cause_is(
        &with_redis(|r| r.clock_ahead_ms = Some(-2_500)),
        Verdict::Degraded,
        CheckId::RedisClock,
        Some("queue-1"),
    );
}

/// With `REDIS_ALLOW_UNSAFE`, the node itself only warns, so the doctor does too.
#[test]
fn redis_allow_unsafe_downgrades_eviction_to_a_warning() {
    let mut observed = with_redis(|redis| redis.eviction = Some("allkeys-lru".to_owned()));
    for node in &mut observed.nodes {
        node.settings.insert("REDIS_ALLOW_UNSAFE".to_owned(), "true".to_owned());
    }
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::RedisEviction, Some("queue-1"));
    // One node does not allow unsafe settings.
    observed.nodes[5].settings.remove("REDIS_ALLOW_UNSAFE");
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::RedisEviction, Some("queue-3"));
}

#[test]
fn unchecked_redis_is_reported_as_unknown() {
    let mut observed = with_redis(|_| {});
    for at in 3..=5 {
        observed.nodes[at].redis = None;
        let report = diagnose_and_validate(&observed);
        let found = report.checks.iter().find(|check| check.id == CheckId::RedisAnswers).unwrap();
        assert_eq!(found.status, Status::Unknown, "{report:#?}");
    }
}

#[test]
fn nodes_on_different_redis_servers_are_a_failure() {
    let mut observed = with_redis(|_| {});
    observed.nodes[4].redis =
        Some(RedisObservation { address: "other:6379".to_owned(), ..redis("bbb") });
    assert_root_cause_is(&observed, Verdict::Failed, CheckId::SameRedis, Some("queue-2"));
}

/// Values that Redis does not report must not cause findings.
#[test]
fn missing_redis_details_cause_no_finding() {
    let observed = with_redis(|redis| {
        let address = redis.address.clone();
        let class = redis.class;
        let detail = redis.detail.clone();
        *redis = RedisObservation { address, class, detail, ..RedisObservation::default() };
    });
    assert_eq!(findings(&diagnose_and_validate(&observed)), []);
}

#[test]
fn sentinel_problems_reported_by_nodes_become_findings() {
    let mut observed = with_redis(|_| {});
    let refusal = KnownError::SentinelRefuses.at("s:26379");
    observed.nodes[4].problems = vec![Problem::from_redis_failure(&refusal, refusal.to_string())];
    let root =
        assert_root_cause_is(&observed, Verdict::Degraded, CheckId::Sentinels, Some("queue-2"))
            .root_cause;
    assert!(root.unwrap().summary.contains("Sentinel at s:26379"));

    let observed = with_redis(|redis| {
        redis.class = RedisClass::Other;
        redis.error = Some(KnownError::Failover);
        redis.detail = "Sentinel is replacing the master at m:1: writes wait".to_owned();
    });
    let report =
        assert_root_cause_is(&observed, Verdict::Failed, CheckId::RedisAnswers, Some("queue-1"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    let root = report.root_cause.unwrap();
    assert!(root.summary.contains("at m:1") && root.fix.contains("the Sentinel log"), "{root:?}");
}
