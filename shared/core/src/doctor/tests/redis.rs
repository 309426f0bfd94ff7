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
        // With a new connection, its own one fails too.
        state: if redis.class == RedisClass::Ok { "serving" } else { "no-store" }.to_owned(),
        redis: Some(redis),
        ..node(1)
    }
}

pub(super) fn with(change: impl Fn(&mut RedisObservation)) -> Observations {
    let mut observed = healthy();
    for number in 1..=3 {
        let mut one = redis("aaa");
        change(&mut one);
        observed.nodes.push(queue(number, one));
    }
    observed
}

#[test]
fn a_healthy_redis() {
    let report = report(&with(|_| {}));
    assert_eq!(findings(&report), [], "{report:#?}");
    assert!(report.checks.iter().any(|check| check.id == "DS-REDIS-001"));
}

#[test]
fn a_redis_that_cannot_be_used() {
    for (class, id) in [
        (RedisClass::Refused, "DS-REDIS-001"),
        (RedisClass::Dns, "DS-REDIS-001"),
        (RedisClass::Timeout, "DS-REDIS-001"),
        (RedisClass::Auth, "DS-REDIS-003"),
        (RedisClass::Foreign, "DS-REDIS-004"),
        (RedisClass::Protected, "DS-REDIS-006"),
        (RedisClass::Denied, "DS-REDIS-006"),
    ] {
        let report =
            root_is(&with(|redis| redis.class = class), Verdict::Failed, id, Some("queue-1"));
        assert_eq!(findings(&report).len(), 1, "three nodes, one finding: {report:#?}");
    }
    let loading = with(|redis| redis.class = RedisClass::Loading);
    root_is(&loading, Verdict::Failed, "DS-REDIS-007", Some("queue-1"));
}

/// One node has a wrong setting: that one is named, with what the others have.
#[test]
fn one_node_with_a_wrong_setting() {
    for (class, port, id, fix) in [
        (RedisClass::Refused, "6399", "DS-REDIS-001", "set REDIS_PORT=6379 for queue-2"),
        (RedisClass::Foreign, "80", "DS-REDIS-004", "set REDIS_PORT=6379 for queue-2"),
        (RedisClass::Auth, "6379", "DS-REDIS-003", "REDIS_PASSWORD of queue-2 as on queue-1"),
        (RedisClass::Timeout, "6379", "DS-REDIS-001", "let queue-2 reach Redis"),
    ] {
        let mut observed = with(|_| {});
        let address = format!("redis:{port}");
        observed.nodes[4] =
            queue(2, RedisObservation { address, class, ..RedisObservation::default() });
        for (at, port) in [(3, "6379"), (4, port), (5, "6379")] {
            set(&mut observed.nodes[at], "REDIS_PORT", port);
        }
        let root = root_is(&observed, Verdict::Failed, id, Some("queue-2")).root_cause.unwrap();
        assert!(
            root.summary.starts_with("queue-2 cannot use") && root.fix.contains(fix),
            "{root:?}"
        );
    }
}

#[test]
fn nodes_that_keep_their_jobs_elsewhere() {
    let mut observed = with(|_| {});
    observed.nodes[4].redis = None;
    observed.nodes[4].settings.insert("STORE".to_owned(), "raft".to_owned());
    for at in [3, 5] {
        set(&mut observed.nodes[at], "REDIS_HOST", "redis");
    }
    let root =
        root_is(&observed, Verdict::Failed, "DS-REDIS-013", Some("queue-2")).root_cause.unwrap();
    assert!(
        root.fix.starts_with("set REDIS_HOST=redis for queue-2") && root.fix.contains("the others"),
        "{root:?}"
    );
    let mut observed = with(|_| {});
    for (at, db) in [(3, "0"), (4, "0"), (5, "1")] {
        set(&mut observed.nodes[at], "REDIS_DB", db);
    }
    root_is(&observed, Verdict::Failed, "DS-REDIS-013", Some("queue-3"));
}

#[test]
fn two_clusters_on_one_redis() {
    let lists = |observed: &mut Observations, peers: [&str; 3]| {
        for (node, peers) in observed.nodes[3..].iter_mut().zip(peers) {
            node.settings.insert("PEER_ADDRESSES".to_owned(), peers.to_owned());
        }
    };
    let mut observed = with(|_| {});
    lists(&mut observed, ["h:9002", "h:9001", "h:9009"]);
    root_is(&observed, Verdict::Degraded, "DS-REDIS-015", Some("queue-3"));
    // One that names itself found the others there; and a chain of lists is one cluster.
    for peers in [["h:9002", "h:9001", ""], ["h:9002", "h:9003", "h:9009"]] {
        lists(&mut observed, peers);
        assert!(findings(&report(&observed)).iter().all(|(id, _)| *id != "DS-REDIS-015"));
    }
}

#[test]
fn a_redis_that_leaves_flushing_to_the_system() {
    let observed = with(|redis| redis.detail.push_str(released::UNSYNCED));
    let root =
        root_is(&observed, Verdict::Degraded, "DS-REDIS-010", Some("queue-1")).root_cause.unwrap();
    assert!(root.fix.contains("appendfsync everysec"), "{root:?}");
}

#[test]
fn localhost_in_a_container_is_no_redis() {
    let mut observed = with(|redis| {
        redis.class = RedisClass::Refused;
        redis.address = "localhost:6379".to_owned();
    });
    root_is(&observed, Verdict::Failed, "DS-REDIS-001", Some("queue-1"));
    for node in &mut observed.nodes {
        node.container = Some(true);
    }
    let report = root_is(&observed, Verdict::Failed, "DS-REDIS-002", Some("queue-1"));
    assert!(report.root_cause.unwrap().fix.starts_with("REDIS_HOST=redis"));
}

#[test]
fn a_redis_that_is_not_safe() {
    type Change = fn(&mut RedisObservation);
    let cases: [(Change, Verdict, &str); 9] = [
        (|r| r.replica = Some(true), Verdict::Failed, "DS-REDIS-005"),
        (|r| r.refuses_writes = Some("READONLY".to_owned()), Verdict::Failed, "DS-REDIS-005"),
        (
            |r| r.refuses_writes = Some("OOM command not".to_owned()),
            Verdict::Failed,
            "DS-REDIS-008",
        ),
        (|r| r.refuses_writes = Some("MISCONF".to_owned()), Verdict::Failed, "DS-REDIS-009"),
        (|r| (r.used, r.limit) = (Some(95), Some(100)), Verdict::Degraded, "DS-REDIS-008"),
        (
            |r| r.disk_fault = Some("aof_last_write_status:err".to_owned()),
            Verdict::Failed,
            "DS-REDIS-009",
        ),
        (|r| r.aof = Some(false), Verdict::Degraded, "DS-REDIS-010"),
        (|r| r.eviction = Some("allkeys-lru".to_owned()), Verdict::Failed, "DS-REDIS-011"),
        (|r| r.version = Some("5.0.7".to_owned()), Verdict::Failed, "DS-REDIS-012"),
    ];
    for (change, verdict, id) in cases {
        root_is(&with(change), verdict, id, Some("queue-1"));
    }
    root_is(
        &with(|r| r.clock_ahead_ms = Some(-2_500)),
        Verdict::Degraded,
        "DS-REDIS-014",
        Some("queue-1"),
    );
}

/// The node itself only warns then.
#[test]
fn a_redis_that_is_accepted_as_it_is() {
    let mut observed = with(|redis| redis.eviction = Some("allkeys-lru".to_owned()));
    for node in &mut observed.nodes {
        node.settings.insert("REDIS_ALLOW_UNSAFE".to_owned(), "true".to_owned());
    }
    root_is(&observed, Verdict::Degraded, "DS-REDIS-011", Some("queue-1"));
    // One of them refuses it.
    observed.nodes[5].settings.remove("REDIS_ALLOW_UNSAFE");
    root_is(&observed, Verdict::Failed, "DS-REDIS-011", Some("queue-3"));
}

#[test]
fn a_redis_that_was_not_checked() {
    let mut observed = with(|_| {});
    for at in 3..=5 {
        observed.nodes[at].redis = None;
        let report = report(&observed);
        let found = report.checks.iter().find(|check| check.id == "DS-REDIS-001").unwrap();
        assert_eq!(found.status, Status::Unknown, "{report:#?}");
    }
}

#[test]
fn two_servers() {
    let mut observed = with(|_| {});
    observed.nodes[4].redis =
        Some(RedisObservation { address: "other:6379".to_owned(), ..redis("bbb") });
    root_is(&observed, Verdict::Failed, "DS-REDIS-013", Some("queue-2"));
}

/// What could not be seen is no finding.
#[test]
fn a_redis_that_does_not_tell() {
    let observed = with(|redis| {
        let address = redis.address.clone();
        let class = redis.class;
        let detail = redis.detail.clone();
        *redis = RedisObservation {
            address,
            class,
            detail,
            run_id: None,
            version: None,
            replica: None,
            aof: None,
            disk_fault: None,
            eviction: None,
            used: None,
            limit: None,
            clock_ahead_ms: None,
            refuses_writes: None,
            ping_us: None,
        };
    });
    assert_eq!(findings(&report(&observed)), []);
}

#[test]
fn what_nodes_report_of_their_sentinels() {
    let mut observed = with(|_| {});
    observed.nodes[4].problems =
        vec![released::parse_status_problem("cannot follow the Sentinel at s:26379: NOPERM", true)];
    let root = root_is(&observed, Verdict::Degraded, "DS-REDIS-017", Some("queue-2")).root_cause;
    assert!(root.unwrap().summary.contains("Sentinel at s:26379"));

    let observed = with(|redis| {
        redis.class = RedisClass::Other;
        redis.detail = "Sentinel is replacing the master at m:1: writes wait".to_owned();
    });
    let report = root_is(&observed, Verdict::Failed, "DS-REDIS-001", Some("queue-1"));
    assert_eq!(findings(&report).len(), 1, "{report:#?}");
    let root = report.root_cause.unwrap();
    assert!(root.summary.contains("at m:1") && root.fix.contains("the Sentinel log"), "{root:?}");
}
