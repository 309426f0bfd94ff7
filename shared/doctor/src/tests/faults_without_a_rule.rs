//! Tests of faults that have no specific rule. They are found through node reports, probes, the
//! comparison of settings, and dependencies between findings.

use dsync_core::Code;
use dsync_core::problem::CheckId;
use dsync_core::protocol::error::CausedFault;

use super::redis::with_redis;
use super::*;

#[track_caller]
fn assert_failed_root_cause(observed: &Observations, id: CheckId, node: &str) -> RootCause {
    assert_root_cause_is(observed, Verdict::Failed, id, Some(node)).root_cause.unwrap()
}

fn probes(role: Role, results: &[(&str, Option<&CausedFault>)]) -> Vec<ClientProbe> {
    let probe = |(by, fault): &(&str, Option<&CausedFault>)| ClientProbe {
        by: (*by).to_owned(),
        role,
        fault: fault.cloned(),
        is_hurried: false,
        took_ms: 5,
    };
    results.iter().map(probe).collect()
}

#[test]
fn problem_reported_by_a_node_becomes_a_finding_with_its_text() {
    let mut observed = healthy_cluster();
    let what = Explanation::new("a fan stands").with_fix_in_message("check it");
    let of_later_version = Problem { check: "DS-NEW-001".to_owned(), ..Problem::waiting(what) };
    observed.nodes[1].problems = vec![of_later_version.about(About::Node)];
    let root = assert_failed_root_cause(&observed, CheckId::NodesServe, "lock-2");
    assert_eq!((&*root.summary, &*root.fix), ("lock-2: a fan stands", "lock-2: check it"));
}

#[test]
fn failed_probe_reports_the_error_that_a_client_would_get() {
    let mut observed = with_redis(|_| {});
    let unknown = CausedFault::new(Code::Internal, "out of luck").hint("toss again");
    observed.probes =
        probes(Role::Queue, &[("lock-1", Some(&unknown)), ("queue-2", Some(&unknown))]);
    let found = assert_failed_root_cause(&observed, CheckId::ClientRequests, "queue-2");
    assert!(found.summary.ends_with("at queue-2: out of luck") && found.fix == "toss again");
    let redis =
        CausedFault::unavailable("Redis at redis:6379 denies this node access: NOPERM evalsha")
            .because(KnownError::Forbidden.at("redis:6379"));
    observed.probes = probes(Role::Queue, &[("queue-1", Some(&redis))]);
    let found = assert_failed_root_cause(&observed, CheckId::RedisAccess, "queue-1");
    assert!(found.summary.ends_with("NOPERM evalsha") && found.effects.len() == 1, "{found:?}");
    // The queue nodes work, so the forwarding node is blamed.
    observed.probes = probes(Role::Queue, &[("lock-1", Some(&unknown)), ("queue-2", None)]);
    assert!(
        assert_failed_root_cause(&observed, CheckId::Forwarding, "lock-1")
            .fix
            .contains("CLUSTER_ADDRESSES of lock-1")
    );
    observed.probes[0].fault = Some(CausedFault::unknown("it was sent, and not answered"));
    assert!(diagnose_and_validate(&observed).is_healthy());
    observed.probes[0].fault = Some(CausedFault::new(Code::WrongRole, "it has no address"));
    assert_root_cause_is(&observed, Verdict::Degraded, CheckId::Forwarding, Some("lock-1"));
}

#[test]
fn timed_out_checks_are_not_healthy_and_do_not_hide_a_stopped_node() {
    let mut observed = with_redis(|_| {});
    observed.nodes[3].redis.as_mut().unwrap().class = RedisClass::Timeout;
    observed.probes = probes(Role::Lock, &[("lock-1", Some(&CausedFault::unknown("no answer")))]);
    observed.probes[0].is_hurried = true;
    let report = diagnose_and_validate(&observed);
    let unknown = report.checks.iter().filter(|check| check.status == Status::Unknown);
    assert_eq!(unknown.map(|check| check.id).collect::<Vec<_>>(), [CheckId::ClientRequests]);
    assert_eq!(report.verdict, Verdict::Degraded);
    assert_eq!(report.root_cause.map(|cause| cause.id), Some(CheckId::RedisSpeed));
    take_node_down(&mut observed, 3, DialClass::Refused);
    assert_failed_root_cause(&observed, CheckId::NodesRun, "lock-3");
}

#[test]
fn root_cause_is_the_finding_that_explains_most_regardless_of_rank() {
    let mut observed = with_redis(|redis| redis.eviction = Some("allkeys-lru".to_owned()));
    take_node_down(&mut observed, 2, DialClass::Refused);
    take_node_down(&mut observed, 3, DialClass::Refused);
    remove_leader(&mut observed);
    assert_eq!(assert_failed_root_cause(&observed, CheckId::NodesRun, "lock-2").effects.len(), 3);
}

#[test]
fn outlier_setting_is_reported_with_both_values_and_its_source() {
    let mut observed = healthy_cluster();
    for node in &mut observed.nodes {
        node.settings.insert("LOCK_DELAY_MS".to_owned(), "1000".to_owned());
    }
    // `LOG_LEVEL` may differ between nodes, and lock nodes do not use `CACHE_MEMORY_BYTES`.
    set(&mut observed.nodes[0], "LOG_LEVEL", "debug");
    set(&mut observed.nodes[0], "CACHE_MEMORY_BYTES", "1");
    assert!(diagnose_and_validate(&observed).is_healthy());
    set(&mut observed.nodes[0], "LOCK_DELAY_MS", "0");
    for count in [3, 2] {
        observed.nodes.truncate(count);
        let found = settings::checks(&observed).remove(0);
        assert_eq!(found.summary, "lock-1 has LOCK_DELAY_MS=0, but lock-2 has 1000");
        assert!(
            found.fix.unwrap().action.starts_with("remove LOCK_DELAY_MS of lock-1 (lock-1.env:7)")
        );
    }
}

#[test]
fn a_node_with_the_wrong_role_is_blamed_and_not_its_peers() {
    let mut observed = healthy_cluster();
    observed.nodes[2].role = Role::Queue;
    observed.nodes[2].raft.clear();
    assert!(
        assert_failed_root_cause(&observed, CheckId::PeerRoleAndCluster, "lock-3")
            .fix
            .contains("NODE_TYPE=lock")
    );
    assert!(
        findings(&diagnose_and_validate(&observed)).iter().all(|(_, node)| *node == Some("lock-3"))
    );
}

#[test]
fn exit_reports_are_matched_despite_a_wrong_name_or_port() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 3, DialClass::Refused);
    let in_use = Explanation::new("taken").with_condition(Condition::DataDirInUse);
    observed.exits = vec![exit_report("lock-1", "h:8003", in_use)];
    assert!(
        assert_failed_root_cause(&observed, CheckId::UniqueNodeId, "lock-1")
            .fix
            .contains("node at h:8003 its own NODE_ID")
    );
    observed.exits = vec![exit_report(
        "lock-3",
        "h:8001",
        Explanation::new("taken").with_condition(Condition::CannotListen { is_in_use: true }),
    )];
    assert!(
        assert_failed_root_cause(&observed, CheckId::NodeExited, "lock-3")
            .fix
            .contains("NODE_PORT=8003")
    );
    // The exit reports of unrelated nodes are not attributed to this node.
    let other = |address| ExitReport {
        role: Role::Cache,
        ..exit_report("other", address, "its disk is full")
    };
    observed.exits = vec![other("h:1"), other("h:8003")];
    assert_failed_root_cause(&observed, CheckId::NodesRun, "lock-3");
    observed.exits = vec![exit_report(UNNAMED, "h:1", "NODE_ID is missing")];
    assert_failed_root_cause(&observed, CheckId::NodeExited, "lock-3");
    observed.nodes[0].heard_ms_ago.insert(address(3), 500);
    observed.nodes[1].heard_ms_ago.insert(address(3), 500);
    assert_failed_root_cause(&observed, CheckId::NodesRun, "lock-3");
}

#[test]
fn a_report_without_a_check_is_not_healthy() {
    let mut observed = with_redis(|_| {});
    observed.nodes.drain(..3);
    (observed.reach, observed.write) = (Vec::new(), None);
    for scope in [Scope::Raft, Scope::Write] {
        let root = diagnose(&observed, scope).root_cause.unwrap();
        assert!(root.summary.starts_with("nothing was checked"), "{root:?}");
    }
    set(&mut observed.nodes[0], "CLUSTER_ADDRESSES", "h:8001");
    observed.nodes[0].dials.insert(address(1), failed_dial(DialClass::Refused));
    let report = diagnose(&observed, Scope::Raft);
    assert_eq!(report.verdict, Verdict::Failed);
    assert_eq!(report.root_cause.unwrap().fix, "start the lock nodes");
}

fn container(service: &str, state: &str) -> ContainerObservation {
    ContainerObservation {
        project: "p".to_owned(),
        service: service.to_owned(),
        name: format!("p-{service}-1"),
        state: state.to_owned(),
        networks: vec!["p_dist_sys_net".to_owned()],
        ..ContainerObservation::default()
    }
}

#[test]
fn fix_for_a_stopped_redis_is_to_start_it() {
    let mut observed = with_redis(|redis| redis.class = RedisClass::Dns);
    assert!(
        assert_failed_root_cause(&observed, CheckId::RedisAnswers, "queue-1")
            .fix
            .starts_with("start Redis")
    );
    observed.containers = vec![container("redis", "exited")];
    let fix = assert_failed_root_cause(&observed, CheckId::RedisAnswers, "queue-1").fix;
    assert_eq!(fix, "start the service redis: docker start p-redis-1");
}

#[test]
fn paused_missing_unaliased_and_misconfigured_containers_get_fixes() {
    let service = |name: &str| Service {
        name: name.to_owned(),
        networks: vec!["dist_sys_net".to_owned()],
        environment: [("PEER_ADDRESSES".to_owned(), "a:1,b:1".to_owned())].into(),
        ..Service::default()
    };
    let compose =
        Compose { services: ["a", "b", "spare"].map(service).into(), ..Compose::default() };
    let root = |b: Option<ContainerObservation>| {
        let all: Vec<_> = [container("a", "running")].into_iter().chain(b).collect();
        Report::from_checks(check_containers(Some(&compose), &all)).root_cause
    };
    assert_eq!(root(Some(container("b", "running"))), None);
    assert_eq!(root(Some(container("b", "paused"))).unwrap().fix, "docker unpause p-b-1");
    assert_eq!(root(None).unwrap().fix, "docker compose up -d b");
    let nameless = ContainerObservation { aliases: Some(Vec::new()), ..container("b", "running") };
    assert!(root(Some(nameless)).unwrap().fix.ends_with("connect --alias b p_dist_sys_net p-b-1"));
    let log = "dsd: 1 problem in the configuration; nothing was started\n  1. environment: HTTP: no\n     \
               fix: HTTP=true\ndsd: no --env-file was given\n";
    let refused = ContainerObservation { log: log.repeat(2), ..container("b", "restarting") };
    let refused = root(Some(refused)).unwrap();
    assert!(refused.summary.ends_with("environment: HTTP: no"), "{refused:?}");
    assert_eq!(refused.fix, "HTTP=true; then docker compose up -d b");
}

/// The three lock nodes, each in its container.
fn healthy_cluster_in_containers() -> Observations {
    let of = |number: usize| {
        let pairs = |all: &[(&str, String)]| {
            all.iter().map(|(a, b)| ((*a).to_owned(), b.clone())).collect()
        };
        let service = format!("node_{number}");
        let port = format!("800{number}");
        let advertised = ("NODE_ADVERTISE", format!("{service}:{port}"));
        ContainerObservation {
            variables: pairs(&[("NODE_ID", name(number)), ("NODE_PORT", port), advertised]),
            mounts: pairs(&[
                ("/data", format!("p_{number}")),
                ("/etc/dsync", "p_secrets".to_owned()),
            ]),
            ..container(&service, "running")
        }
    };
    Observations { containers: [1, 2, 3].map(of).into(), ..healthy_cluster() }
}

#[test]
fn container_differences_explain_node_failures() {
    type Change = fn(&mut ContainerObservation);
    let cases: [(Change, DialClass, &str); 4] = [
        (|it| it.memory_limit = 6 << 20, DialClass::Silent, "raise or remove mem_limit of node_3"),
        (
            |it| drop(it.variables.insert("NODE_PORT".into(), "1".into())),
            DialClass::Refused,
            "set NODE_PORT: 8003",
        ),
        (
            |it| drop(it.mounts.insert("/etc/dsync".into(), "p_new".into())),
            DialClass::Secret,
            "mount secrets at",
        ),
        (
            |it| drop(it.mounts.insert("/data".into(), "p_2".into())),
            DialClass::Dns,
            "mount a volume of its own",
        ),
    ];
    assert!(
        Report::from_checks(check_containers(None, &healthy_cluster_in_containers().containers))
            .is_healthy()
    );
    for (change, class, fix) in cases {
        let mut observed = healthy_cluster_in_containers();
        change(&mut observed.containers[2]);
        take_node_down(&mut observed, 3, class);
        if class == DialClass::Dns {
            observed.exits = vec![exit_report("lock-3", "h:8003", "DATA_DIR /data is not its own")];
        }
        let root = diagnose_and_validate(&observed).root_cause.unwrap();
        assert!(root.fix.starts_with(fix) && root.fix.ends_with("up -d node_3"), "{root:?}");
        let alone = Report::from_checks(check_containers(None, &observed.containers));
        assert_eq!(findings(&alone), [(CheckId::ContainersAgree, Some("node_3"))]);
    }
}

#[test]
fn a_fix_says_how_a_changed_setting_takes_effect() {
    for (mut observed, end) in [
        (healthy_cluster(), "; then restart it"),
        (healthy_cluster_in_containers(), "up -d node_3"),
    ] {
        set(&mut observed.nodes[2], "PEER_ADDRESSES", "h:8001");
        observed.nodes[2].dials.remove("h:8002");
        let fix = fix_of_first_finding(&diagnose_and_validate(&observed), CheckId::PeerListsAgree);
        assert!(fix.contains("add h:8002") && fix.ends_with(end), "{fix}");
    }
}

#[test]
fn specific_redis_finding_outranks_a_vague_timeout() {
    let mut observed = with_redis(|redis| redis.eviction = Some("allkeys-lru".to_owned()));
    observed.nodes[3].problems =
        vec![Problem::from_redis_failure(&KnownError::Silent.at("redis:6379"), "silence")];
    observed.containers = vec![container("redis", "running")];
    let fix = assert_failed_root_cause(&observed, CheckId::RedisEviction, "queue-1").fix;
    assert!(fix.starts_with("set --maxmemory-policy noeviction in the command of redis"), "{fix}");
}

#[test]
fn loopback_address_advertised_from_a_container_is_reported() {
    let mut observed = healthy_cluster();
    observed.nodes[2].address = "localhost:8003".to_owned();
    assert!(diagnose_and_validate(&observed).is_healthy(), "on one machine, both names lead to it");
    observed.nodes[2].container = Some(true);
    assert!(
        assert_failed_root_cause(&observed, CheckId::AdvertisedAddress, "lock-3")
            .fix
            .starts_with("NODE_ADVERTISE=h:8003")
    );
}

#[test]
fn probe_error_is_not_blamed_on_redis_because_of_its_text() {
    let mut observed = healthy_cluster();
    take_node_down(&mut observed, 2, DialClass::Refused);
    take_node_down(&mut observed, 3, DialClass::Refused);
    remove_leader(&mut observed);
    let fault =
        CausedFault::unavailable("sentinel-1 at Redis:1 has no leader: maxmemory-2 is down");
    observed.probes = probes(Role::Lock, &[("lock-1", Some(&fault))]);
    assert_failed_root_cause(&observed, CheckId::NodesRun, "lock-2");
}

#[test]
fn exit_fix_depends_on_the_condition_and_fix_kind_not_the_text() {
    let fix = |mut observed: Observations, reason: Explanation| {
        take_node_down(&mut observed, 3, DialClass::Refused);
        observed.exits = vec![exit_report("lock-3", "h:8003", reason)];
        assert_failed_root_cause(&observed, CheckId::NodeExited, "lock-3").fix
    };
    // These phrases have a special meaning in the log of a container, but must not here.
    let words = format!(
        "{}; cannot listen on; belongs to node \"lock-1\"",
        dsync_core::problem::phrases::CONTRADICTED
    );
    let plain = Explanation::new(words).with_fix_in_message(Fix::start("start over"));
    assert_eq!(fix(healthy_cluster(), plain.clone()), "lock-3: start over; then start it");
    let anew = "in the compose file: lock-3: start over; then docker compose up -d node_3";
    assert_eq!(fix(healthy_cluster_in_containers(), plain), anew);
    let of = |condition| fix(healthy_cluster(), Explanation::new("?").with_condition(condition));
    assert!(of(Condition::Diverged).starts_with("save what lock-3 has"));
    let owned_by = |node: &str| of(Condition::DataDirOfNode { node: node.to_owned() });
    assert!(owned_by("lock-1").starts_with("give lock-3 a DATA_DIR of its own"));
    assert_eq!(owned_by("gone"), "fix that error, then start lock-3");
}
