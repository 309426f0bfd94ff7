//! Records the output of every command in every format, from fixed data.

use std::path::Path;
use std::time::Duration;

use dsync::api::Probe;
use dsync_core::lock::{
    CycleStep, Delay, Event, EventKind, Grant, Holder, HolderDetails, LockView, Mode, SessionId,
    Token, Waiter,
};
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Effect, Fault};
use dsync_ops::cluster::{self, ClusterStatus, ClusterTopology};
use dsync_ops::lock::{
    Holders, Lock, LockConversion, LockEvent, LockForceRelease, LockGrant, LockList, LockRelease,
    LockRenewal, LockValidation, LockWaitGraph,
};
use dsync_ops::node::{NodeConfig, NodeDetails, NodeRef, NodeReply, NodeVersion};
use dsync_ops::raft::group::Group;
use dsync_ops::raft::{
    self, Change, RaftDetails, RaftLeader, RaftPeers, RaftProbe, RaftProbes, RaftTransfer,
};
use dsync_ops::{Answer as _, Long};
use serde_json::{Value, json};

use crate::about::view as misc;
use crate::bench::counters::Report;
use crate::bench::view as bench;
use crate::cluster::wait::{Goal, wait_result_view};
use crate::context::view as context;
use crate::error::Failure;
use crate::node::ping::pings_view;
use crate::output::style::Format;
use crate::output::{View, text_for_test};
use crate::raft::snapshot::save_result_view;
use crate::settings::context::{Context, Contexts};
use crate::top::args::Tab;
use crate::top::view as top;

/// Returns a view's JSON document, and asserts that its YAML form parses to the same value.
fn checked_json_document(view: &View) -> Value {
    let yaml = text_for_test(view, Format::Yaml);
    let document = serde_json::from_str(&text_for_test(view, Format::Json)).unwrap();
    assert_eq!(serde_norway::from_str::<Value>(&yaml).unwrap(), document, "{yaml}");
    document
}

/// Compares a view's text and JSON Lines output with the snapshot `name`. The JSON document must
/// hold the same data, so for a list only its other fields and its item count are recorded.
pub(crate) fn assert_view_snapshot(name: &str, view: &View) {
    use std::fmt::Write as _;
    let mut all = String::new();
    for (title, format) in
        [("table", Format::Table), ("plain", Format::Plain), ("name", Format::Name)]
    {
        write!(all, "--- {title}\n{}", text_for_test(view, format)).unwrap();
    }
    let lines = text_for_test(view, Format::Jsonl);
    let mut records: Vec<Value> =
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut whole = checked_json_document(view);
    if let Some(items) = whole.get_mut("items").filter(|_| view.document.item_kind.is_some()) {
        for record in &mut records {
            let fields = record.as_object_mut().unwrap();
            assert!(fields.remove("apiVersion").is_some() && fields.remove("kind").is_some());
        }
        assert_eq!(*items, Value::from(records));
        *items = json!(items.as_array().map(Vec::len));
        writeln!(all, "--- json\n{whole}").unwrap();
    } else {
        assert_eq!([whole], records[..]);
    }
    write!(all, "--- jsonl\n{lines}").unwrap();
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!(name, all);
    });
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn grant() -> Grant {
    Grant { lock: name("deploy/prod"), mode: Mode::Exclusive, token: Token(4711), count: 1 }
}

fn holder(owner: &str, token: u64, mode: Mode) -> Holder {
    Holder {
        owner: name(owner),
        session: SessionId(9_007_199_254_740_993),
        mode,
        token: Token(token),
        count: 1,
        expires_in_ms: 20_000,
    }
}

fn holders_with_notes() -> Holders {
    let LockView { name: lock, holders, .. } = held_lock();
    let note = Some("build 4711\n\u{1b}[31m".to_owned());
    let held_ms = Some(185_000);
    let details = |holder| HolderDetails {
        lock: lock.clone(),
        holder,
        note: note.clone(),
        held_ms,
        hold_left_ms: None,
    };
    Holders(holders.into_iter().map(details).collect())
}

fn held_lock() -> LockView {
    LockView {
        name: name("deploy/prod"),
        mode: Some(Mode::Exclusive),
        holders: vec![holder("ci@build7", 4711, Mode::Exclusive)],
        waiters: vec![Waiter {
            owner: name("ci@build8"),
            session: SessionId(12),
            mode: Mode::Shared,
            position: 1,
            waiting_ms: 65_000,
            group: vec![name("deploy/db")],
            upgrade: false,
        }],
        delay: None,
        more_holders: 0,
        more_waiters: 0,
    }
}

fn lock_with_truncated_lists() -> LockView {
    LockView { more_holders: 3, more_waiters: 40, ..held_lock() }
}

fn delayed_lock() -> LockView {
    LockView {
        name: name("report"),
        mode: None,
        holders: Vec::new(),
        waiters: Vec::new(),
        delay: Some(Delay { remaining_ms: 800, reason: "lease of ci@build7 expired".to_owned() }),
        more_holders: 0,
        more_waiters: 0,
    }
}

fn semaphore_lock() -> LockView {
    LockView {
        name: name("pool"),
        mode: Some(Mode::Permits { take: 1, of: 5 }),
        holders: vec![
            holder("a@x", 5, Mode::Permits { take: 1, of: 5 }),
            holder("b@x", 6, Mode::Permits { take: 2, of: 5 }),
        ],
        waiters: Vec::new(),
        delay: None,
        more_holders: 0,
        more_waiters: 0,
    }
}

fn deadlock_cycle() -> Vec<CycleStep> {
    let step = |waiter: &str, lock: &str, holder: &str| CycleStep {
        waiter: name(waiter),
        session: SessionId(7),
        lock: name(lock),
        holder: name(holder),
    };
    vec![step("a@x", "two", "b@x"), step("b@x", "one", "a@x")]
}

#[test]
fn lock_command_output_matches_snapshots() {
    let grant = grant();
    let lease = Duration::from_secs(30);
    let session = SessionId(9_007_199_254_740_993);
    let owner = name("ci@build7");
    let left = Duration::from_millis(29_996);
    assert_view_snapshot(
        "lock-acquire",
        &LockGrant::from_grant(&grant, &owner, session, lease, left, "node-lock-2").view(),
    );
    assert_view_snapshot("lock-release", &LockRelease::new(&grant.lock, grant.token, 0).view());
    let lock = || grant.lock.to_string();
    let token = Long(4711);
    let renewal = LockRenewal { name: lock(), token, session: Long(12), expires_in_ms: 30_000 };
    assert_view_snapshot("lock-renew", &renewal.view());
    assert_view_snapshot("lock-convert", &LockConversion::from_grant(&grant).view());
    assert_view_snapshot(
        "lock-validate",
        &LockValidation::from_holder(&name("pool"), &holder("a@x", 5, Mode::Shared)).view(),
    );
    let reason = "host is gone".to_owned();
    assert_view_snapshot(
        "lock-force-release",
        &LockForceRelease { name: lock(), released: true, token, reason }.view(),
    );
    assert_view_snapshot("lock-show", &Lock::from_view(&held_lock(), &holders_with_notes()).view());
    assert_view_snapshot(
        "lock-show-more",
        &Lock::from_view(&lock_with_truncated_lists(), &Holders::default()).view(),
    );
    assert_view_snapshot(
        "lock-list-more",
        &LockList::from_locks(&[lock_with_truncated_lists()], false, &holders_with_notes()).view(),
    );
    assert_view_snapshot(
        "lock-deadlocks-more",
        &LockWaitGraph::from_steps(&deadlock_cycle(), true).view(),
    );
    assert_view_snapshot(
        "lock-show-delayed",
        &Lock::from_view(&delayed_lock(), &Holders::default()).view(),
    );
    assert_view_snapshot(
        "lock-list",
        &LockList::from_locks(
            &[held_lock(), semaphore_lock(), delayed_lock()],
            false,
            &holders_with_notes(),
        )
        .view(),
    );
    assert_view_snapshot(
        "lock-list-empty",
        &LockList::from_locks(&[], false, &holders_with_notes()).view(),
    );
    assert_view_snapshot(
        "lock-deadlocks",
        &LockWaitGraph::from_steps(&deadlock_cycle(), false).view(),
    );
    assert_view_snapshot("lock-deadlocks-empty", &LockWaitGraph::from_steps(&[], false).view());
}

#[test]
fn lock_event_output_matches_snapshots() {
    let kinds = [
        EventKind::Granted { grant: grant(), owner: name("ci@build7"), session: SessionId(12) },
        EventKind::Released {
            lock: name("deploy/prod"),
            token: Token(4711),
            owner: name("ci@build7"),
            why: "lease expired".to_owned(),
        },
        EventKind::Revoke {
            lock: name("deploy/prod"),
            token: Token(4711),
            session: SessionId(12),
            by: name("old@x"),
            grace_ms: 2_000,
        },
        EventKind::SessionExpired { session: SessionId(12), owner: name("ci@build7") },
        EventKind::Deadlock(deadlock_cycle()),
    ];
    for (at, kind) in kinds.into_iter().enumerate() {
        let event = Event { index: 10_423, at_ms: 5_000, kind };
        assert_view_snapshot(
            &format!("lock-event-{at}"),
            &LockEvent::from_details(&event.into()).view(),
        );
    }
}

fn raft_group() -> Group {
    let known = |n: u16| NodeRef {
        node: Some(format!("node-lock-{n}")),
        role: Some(Role::Lock),
        address: format!("127.0.0.1:800{n}"),
    };
    let leader = dsync::api::RaftStatus {
        state: "leader".to_owned(),
        quorum_ack_age_ms: Some(12),
        leader_contact_age_ms: None,
        ..raft::sample::sample_status("node-lock-1")
    };
    let follower = dsync::api::RaftStatus {
        address: "127.0.0.1:8002".to_owned(),
        id: 2 << 32 | 1,
        ..raft::sample::sample_status("node-lock-2")
    };
    let refused = Fault::unavailable("127.0.0.1:8003: connection refused");
    let replies = vec![
        NodeReply { known: known(1), answer: Ok(leader) },
        NodeReply { known: known(2), answer: Ok(follower) },
        NodeReply { known: known(3), answer: Err(refused) },
    ];
    Group { role: Role::Lock, replies, elsewhere: false }
}

fn redis_queue_group() -> Group {
    Group { role: Role::Queue, replies: Vec::new(), elsewhere: true }
}

#[test]
fn raft_command_output_matches_snapshots() {
    let groups = [raft_group(), redis_queue_group()];
    assert_view_snapshot("raft-leader", &RaftLeader::from_groups(&groups[..1]).unwrap().view());
    assert_view_snapshot("raft-leader-both", &RaftLeader::from_groups(&groups).unwrap().view());
    assert_view_snapshot("raft-peers", &RaftPeers::from_groups(&groups[..1]).unwrap().view());
    let troubled = dsync::api::RaftStatus {
        problems: vec!["node-lock-3 does not answer".to_owned()],
        ..groups[0].replies[0].answer.clone().unwrap()
    };
    assert_view_snapshot("raft-status", &RaftDetails::from_status(troubled).view());
    let probe = |index: u64, replied_us: u64| {
        let probe = Probe {
            index,
            term: 3,
            flushed_us: 180,
            acked_us: vec![("node-lock-2".to_owned(), 410)],
            committed_us: 420,
            applied_us: 450,
        };
        RaftProbe::from_reply(Role::Lock, probe, "node-lock-1".to_owned(), replied_us)
    };
    let items = vec![probe(10_424, 900), probe(10_425, 1_250)];
    assert_view_snapshot("raft-probe", &RaftProbes { items }.view());
    let change = Change {
        node: "node-lock-2".to_owned(),
        message: "it leads now".to_owned(),
        served_by: "node-lock-1".to_owned(),
        role: "lock",
    };
    assert_view_snapshot("raft-transfer", &RaftTransfer { change }.view());
    assert_view_snapshot(
        "raft-snapshot",
        &save_result_view(Path::new("locks.snap"), 1_572_864, Role::Lock, "node-lock-1"),
    );
}

#[test]
fn cluster_command_output_matches_snapshots() {
    assert_view_snapshot(
        "cluster-status",
        &ClusterStatus::from_replies(&cluster::sample::sample_replies(), &[]).view(),
    );
    let group = raft_group();
    let mut known: Vec<_> = group.replies.iter().map(|one| one.known.clone()).collect();
    known.push(NodeRef { node: None, role: None, address: "127.0.0.1:9001".to_owned() });
    let groups = [group, redis_queue_group()];
    assert_view_snapshot(
        "cluster-topology",
        &ClusterTopology::from_groups(&known, &groups[..1], &known[..1]).view(),
    );
    assert_view_snapshot(
        "cluster-topology-both",
        &ClusterTopology::from_groups(&known, &groups, &[]).view(),
    );
    assert_view_snapshot(
        "cluster-wait",
        &wait_result_view(Goal::Nodes(3), "3 of 3 nodes serve", 1_250),
    );
}

#[test]
fn top_output_matches_snapshots() {
    assert_view_snapshot("top", &top::once(&top::sample::sample(), None));
    assert_view_snapshot(
        "top-nobody",
        &top::once(&top::sample::unreachable_cluster_sample(), Some(Tab::Locks)),
    );
}

#[test]
fn node_command_output_matches_snapshots() {
    let mut info = cluster::sample::sample_node_info(1);
    info.problems = vec!["disk 95 % full".to_owned()];
    assert_view_snapshot("node-info", &NodeDetails::from_info(&info).view());
    assert_view_snapshot("node-config", &NodeConfig::from_info(&info).view());
    assert_view_snapshot("node-version", &NodeVersion::from_info(&info).view());
    assert_view_snapshot(
        "node-ping",
        &pings_view("127.0.0.1:8001", &[("node-lock-1".to_owned(), 850)]),
    );
}

#[test]
fn version_context_and_bench_output_matches_snapshots() {
    assert_view_snapshot("version", &misc::version_view("0.1.0"));
    let prod = Context {
        endpoints: vec!["10.0.0.1:8001".to_owned(), "10.0.0.2:8001".to_owned()],
        node_files: vec!["/etc/dsync/lock_node1.env".to_owned()],
        timeout_ms: Some(10_000),
        ..Context::default()
    };
    assert_view_snapshot("context-show", &context::context_view("prod", &prod, true));
    let mut contexts = Contexts { current: Some("prod".to_owned()), ..Contexts::default() };
    contexts.contexts.insert("prod".to_owned(), prod);
    contexts.contexts.insert("test".to_owned(), Context::default());
    assert_view_snapshot("context-list", &context::context_list_view(&contexts));
    let report = Report {
        what: "lock",
        clients: 64,
        connections: 4,
        rate: 18_234.56,
        operations: 182_345,
        elapsed_ms: 10_000,
        p50_ms: 3.2124,
        p90_ms: 4.5,
        p99_ms: 7.8901,
        p999_ms: 11.0,
        max_ms: 20.5,
        errors: 1,
        error: Some("connection reset".to_owned()),
        interrupted: None,
    };
    let missed = ["the rate is 18234.6/s, the minimum is 20000.0/s".to_owned()];
    assert_view_snapshot("bench-lock", &bench::report_view(&report, &missed));
}

#[test]
fn text_and_json_error_output_matches_snapshot() {
    let mut lost = Failure::from(Fault::unknown("no answer from 127.0.0.1:8001 within 5s"))
        .hint("repeat it")
        .with_request_id(0xabc);
    let refused = Failure::new(Code::NotOwner, "deploy/prod is held by a@x");
    let mut texts = Vec::new();
    for failure in [&lost, &refused] {
        texts.push(failure.message_lines().join("\n"));
        let view = View::document("Error", failure.document());
        texts.push(text_for_test(&view, Format::Json));
        texts.push(text_for_test(&view, Format::Jsonl));
    }
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("errors", texts.join("\n"));
    });
    lost.fault.effect = Effect::Done;
    assert!(lost.message_lines().contains(&"outcome: the request was carried out".to_owned()));
}

#[test]
fn strings_that_resemble_other_types_round_trip_through_yaml() {
    let texts = ["no", "4711", "1e3", "null", "a: b", "- x", "multi\nline", "2026-01-01", ""];
    let view = View::document("Lock", json!({ "no": texts, "sub": { "a": [], "b": {} } }));
    assert_eq!(checked_json_document(&view)["no"], json!(texts));
    let yaml = text_for_test(&view, Format::Yaml);
    // YAML 1.1 readers take a plain `no` for false.
    assert!(yaml.contains("- \"no\"") && yaml.contains("- \"4711\""), "{yaml}");
}

#[test]
fn control_characters_in_node_replies_are_escaped() {
    let mut info = cluster::sample::sample_node_info(1);
    info.state = "\u{1b}[2Jgone\nnode-lock-9  leader".to_owned();
    info.problems = vec!["\u{7}bell".to_owned()];
    let replies = vec![NodeReply {
        known: NodeRef {
            node: Some("a".to_owned()),
            role: Some(Role::Lock),
            address: "h:1".to_owned(),
        },
        answer: Ok(info),
    }];
    let text = text_for_test(&ClusterStatus::from_replies(&replies, &[]).view(), Format::Table);
    assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{text:?}");
    assert_eq!(text.lines().count(), 3, "{text}");
}
