//! Faults that no rule knows: they are found by what nodes say, by probes, by comparison and by dependence.

use super::redis::with;
use super::*;
use crate::Code;
use crate::protocol::error::CausedFault;

#[track_caller]
fn root(observed: &Observations, id: &str, node: &str) -> RootCause {
    root_is(observed, Verdict::Failed, id, Some(node)).root_cause.unwrap()
}

fn probes(role: Role, results: &[(&str, Option<&CausedFault>)]) -> Vec<ClientProbe> {
    let probe = |(by, fault): &(&str, Option<&CausedFault>)| ClientProbe {
        by: (*by).to_owned(),
        role,
        fault: fault.cloned(),
        is_hurried: false,
    };
    results.iter().map(probe).collect()
}

#[test]
fn a_problem_of_a_serving_node_is_a_finding_in_its_own_words() {
    let mut observed = healthy();
    observed.nodes[1].problems =
        vec![Problem::failure("DS-NEW-001", Explanation::new("a fan stands").advise("check it"))];
    let root = root(&observed, NOT_SERVING, "lock-2");
    assert_eq!((&*root.summary, &*root.fix), ("lock-2: a fan stands", "lock-2: check it"));
}

#[test]
fn a_failed_probe_has_the_error_of_a_client() {
    let mut observed = with(|_| {});
    let unknown = CausedFault::new(Code::Internal, "out of luck").hint("toss again");
    observed.probes =
        probes(Role::Queue, &[("lock-1", Some(&unknown)), ("queue-2", Some(&unknown))]);
    let found = root(&observed, "DS-WRITE-007", "queue-2");
    assert!(found.summary.ends_with("at queue-2: out of luck") && found.fix == "toss again");
    let redis =
        CausedFault::unavailable("Redis at redis:6379 denies this node access: NOPERM evalsha")
            .because(KnownError::Forbidden.at("redis:6379"));
    observed.probes = probes(Role::Queue, &[("queue-1", Some(&redis))]);
    let found = root(&observed, "DS-REDIS-006", "queue-1");
    assert!(found.summary.ends_with("NOPERM evalsha") && found.effects.len() == 1, "{found:?}");
    // The queue nodes serve.
    observed.probes = probes(Role::Queue, &[("lock-1", Some(&unknown)), ("queue-2", None)]);
    assert!(root(&observed, "DS-WRITE-006", "lock-1").fix.contains("CLUSTER_ADDRESSES of lock-1"));
    observed.probes[0].fault = Some(CausedFault::unknown("it was sent, and not answered"));
    assert!(report(&observed).is_healthy());
    observed.probes[0].fault = Some(CausedFault::new(Code::WrongRole, "it has no address"));
    root_is(&observed, Verdict::Degraded, "DS-WRITE-006", Some("lock-1"));
}

#[test]
fn what_was_only_late_is_no_finding_and_hides_no_dead_node() {
    let mut observed = with(|_| {});
    observed.nodes[3].redis.as_mut().unwrap().class = RedisClass::Timeout;
    observed.probes = probes(Role::Lock, &[("lock-1", Some(&CausedFault::unknown("no answer")))]);
    observed.probes[0].is_hurried = true;
    let report = report(&observed);
    let unknown = report.checks.iter().filter(|check| check.status == Status::Unknown);
    assert_eq!(unknown.map(|check| check.id).collect::<Vec<_>>(), ["DS-REDIS-001", "DS-WRITE-007"]);
    assert!(report.is_healthy());
    without(&mut observed, 3, DialClass::Refused);
    root(&observed, "DS-NET-002", "lock-3");
}

#[test]
fn the_subject_that_explains_most_is_the_root_whatever_its_rank() {
    let mut observed = with(|redis| redis.eviction = Some("allkeys-lru".to_owned()));
    without(&mut observed, 2, DialClass::Refused);
    without(&mut observed, 3, DialClass::Refused);
    leaderless(&mut observed);
    assert_eq!(root(&observed, "DS-NET-002", "lock-2").effects.len(), 3);
}

#[test]
fn the_odd_setting_is_named_with_both_values_and_its_place() {
    let mut observed = healthy();
    for node in &mut observed.nodes {
        node.settings.insert("LOCK_DELAY_MS".to_owned(), "1000".to_owned());
    }
    // Neither of these matters here.
    set(&mut observed.nodes[0], "LOG_LEVEL", "debug");
    set(&mut observed.nodes[0], "CACHE_BYTES", "1");
    assert!(report(&observed).is_healthy());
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
    let mut observed = healthy();
    observed.nodes[2].role = Role::Queue;
    observed.nodes[2].raft.clear();
    assert!(root(&observed, "DS-NET-008", "lock-3").fix.contains("NODE_TYPE=lock"));
    assert!(findings(&report(&observed)).iter().all(|(_, node)| *node == Some("lock-3")));
}

#[test]
fn last_words_are_matched_also_with_a_wrong_name_or_port() {
    let mut observed = healthy();
    without(&mut observed, 3, DialClass::Refused);
    let in_use = Explanation::new("taken").of(Condition::DataDirInUse);
    observed.exits = vec![exit("lock-1", "h:8003", in_use)];
    assert!(root(&observed, "DS-NET-006", "lock-1").fix.contains("node at h:8003 its own NODE_ID"));
    observed.exits = vec![exit(
        "lock-3",
        "h:8001",
        Explanation::new("taken").of(Condition::CannotListen { is_in_use: true }),
    )];
    assert!(root(&observed, "DS-NET-017", "lock-3").fix.contains("NODE_PORT=8003"));
    // Whoever else has ended says nothing of this node.
    let other =
        |address| ExitReport { role: Role::Cache, ..exit("other", address, "its disk is full") };
    observed.exits = vec![other("h:1"), other("h:8003")];
    root(&observed, "DS-NET-002", "lock-3");
    observed.exits = vec![exit(UNNAMED, "h:1", "NODE_ID is missing")];
    root(&observed, "DS-NET-017", "lock-3");
    observed.nodes[0].heard_ms_ago.insert(address(3), 500);
    observed.nodes[1].heard_ms_ago.insert(address(3), 500);
    root(&observed, "DS-NET-002", "lock-3");
}

#[test]
fn a_report_without_a_check_is_not_healthy() {
    let mut observed = with(|_| {});
    observed.nodes.drain(..3);
    (observed.reach, observed.write) = (Vec::new(), None);
    for scope in [Scope::Raft, Scope::Write] {
        let root = diagnose(&observed, scope).root_cause.unwrap();
        assert!(root.summary.starts_with("nothing was checked"), "{root:?}");
    }
    set(&mut observed.nodes[0], "CLUSTER_ADDRESSES", "h:8001");
    observed.nodes[0].dials.insert(address(1), not(DialClass::Refused));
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
fn a_stopped_redis_is_to_be_started() {
    let mut observed = with(|redis| redis.class = RedisClass::Dns);
    assert!(root(&observed, "DS-REDIS-001", "queue-1").fix.starts_with("start Redis"));
    observed.containers = vec![container("redis", "exited")];
    let fix = root(&observed, "DS-REDIS-001", "queue-1").fix;
    assert_eq!(fix, "start the service redis: docker start p-redis-1");
}

#[test]
fn containers_that_are_paused_removed_nameless_or_refused() {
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
        Report::of(check_containers(Some(&compose), &all)).root_cause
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
fn in_containers() -> Observations {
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
    Observations { containers: [1, 2, 3].map(of).into(), ..healthy() }
}

#[test]
fn how_its_container_differs_explains_a_node() {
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
    assert!(Report::of(check_containers(None, &in_containers().containers)).is_healthy());
    for (change, class, fix) in cases {
        let mut observed = in_containers();
        change(&mut observed.containers[2]);
        without(&mut observed, 3, class);
        if class == DialClass::Dns {
            observed.exits = vec![exit("lock-3", "h:8003", "DATA_DIR /data is not its own")];
        }
        let root = report(&observed).root_cause.unwrap();
        assert!(root.fix.starts_with(fix) && root.fix.ends_with("up -d node_3"), "{root:?}");
        let alone = Report::of(check_containers(None, &observed.containers));
        assert_eq!(findings(&alone), [("DS-DOCK-051", Some("node_3"))]);
    }
}

#[test]
fn a_fix_says_how_a_changed_setting_takes_effect() {
    for (mut observed, end) in [(healthy(), "; then restart it"), (in_containers(), "up -d node_3")]
    {
        set(&mut observed.nodes[2], "PEER_ADDRESSES", "h:8001");
        observed.nodes[2].dials.remove("h:8002");
        let fix = fix(&report(&observed), "DS-NET-004");
        assert!(fix.contains("add h:8002") && fix.ends_with(end), "{fix}");
    }
}

#[test]
fn that_redis_does_not_answer_gives_way_to_its_reason() {
    let mut observed = with(|redis| redis.eviction = Some("allkeys-lru".to_owned()));
    observed.nodes[3].problems =
        vec![Problem::from_redis_failure(&KnownError::Silent.at("redis:6379"), "silence")];
    observed.containers = vec![container("redis", "running")];
    let fix = root(&observed, "DS-REDIS-011", "queue-1").fix;
    assert!(fix.starts_with("set --maxmemory-policy noeviction in the command of redis"), "{fix}");
}

#[test]
fn an_advertised_address_that_leads_nowhere() {
    let mut observed = healthy();
    observed.nodes[2].address = "localhost:8003".to_owned();
    assert!(report(&observed).is_healthy(), "on one machine, both names lead to it");
    observed.nodes[2].container = Some(true);
    assert!(root(&observed, "DS-NET-018", "lock-3").fix.starts_with("NODE_ADVERTISE=h:8003"));
}

#[test]
fn a_probe_blames_redis_only_by_its_cause() {
    let mut observed = healthy();
    without(&mut observed, 2, DialClass::Refused);
    without(&mut observed, 3, DialClass::Refused);
    leaderless(&mut observed);
    let fault =
        CausedFault::unavailable("sentinel-1 at Redis:1 has no leader: maxmemory-2 is down");
    observed.probes = probes(Role::Lock, &[("lock-1", Some(&fault))]);
    root(&observed, "DS-NET-002", "lock-2");
}

#[test]
fn an_exit_gets_its_fix_by_its_condition_and_its_kind() {
    let fix = |mut observed: Observations, reason: Explanation| {
        without(&mut observed, 3, DialClass::Refused);
        observed.exits = vec![exit("lock-3", "h:8003", reason)];
        root(&observed, "DS-NET-017", "lock-3").fix
    };
    // These words meant something in the texts of released nodes.
    let words = format!("{}; cannot listen on; belongs to node \"lock-1\"", released::CONTRADICTED);
    let plain = Explanation::new(words).advise(Fix::start("start over"));
    assert_eq!(fix(healthy(), plain.clone()), "lock-3: start over; then start it");
    let anew = "in the compose file: lock-3: start over; then docker compose up -d node_3";
    assert_eq!(fix(in_containers(), plain), anew);
    let of = |condition| fix(healthy(), Explanation::new("?").of(condition));
    assert!(of(Condition::Diverged).starts_with("save what lock-3 has"));
    let owned_by = |node: &str| of(Condition::DataDirOfNode { node: node.to_owned() });
    assert!(owned_by("lock-1").starts_with("give lock-3 a DATA_DIR of its own"));
    assert_eq!(owned_by("gone"), "fix that error, then start lock-3");
}

#[test]
fn a_problem_keeps_its_finding_on_the_way_through_a_released_node() {
    let silent =
        Problem::from_redis_failure(&KnownError::Silent.at("r:1"), "Redis at r:1 did not answer");
    let evicts = Problem::from_redis_failure(&KnownError::Evicts.at("r:1"), "it evicts");
    let near = Problem::warning("DS-NET-019", "it is full").fix(Fix::restart("raise MAX_CLIENTS"));
    let problems = vec![silent, evicts, near, Problem::name_taken("a", "h:1")];
    let report = NodeReport { problems, ..NodeReport::default() };
    assert_eq!(released::convert_legacy_report(report.clone().into()), report);
}
