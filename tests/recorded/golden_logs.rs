//! Samples of a node's status and log messages, for the golden encoding tests.

use dsync::api::*;
use dsync_core::compat::format::{Format, Member, Upgrade};
use dsync_core::node::{ClusterId, Role};
use dsync_core::problem::{
    CheckId, Condition, ExitReport, Explanation, Fix, FixKind, LookUp, NodeReport, PeerReport,
    Problem, RedisClass, RedisObservation,
};
use dsync_core::raft::change::{MemberList, MemberState, MemberView};
use dsync_harness::variants;
use dsync_harness::wire::golden::golden;

/// Returns a log request with every field set.
pub(super) fn request() -> AdminRequest {
    let level = LogLevel::Warn;
    let events_only = true;
    AdminRequest::Logs { after: 300, level, events_only, limit: 9, wait_ms: 5_000 }
}

/// Returns a page of log lines with every field set.
pub(super) fn page() -> LogPage {
    let line = LogLine {
        seq: 300,
        at_ms: 1,
        level: LogLevel::Trace,
        target: "t".into(),
        message: "m".into(),
        fields: vec![("event".into(), "e".into())],
    };
    LogPage { incarnation: 2, lines: vec![line], next: 301, missed: true }
}

/// Returns a `NodeInfo` with every field set.
pub(super) fn node_info() -> NodeInfo {
    NodeInfo {
        node: "n".into(),
        role: Role::Lock,
        address: "a:1".into(),
        listen: "l:1".into(),
        version: "v".into(),
        cluster: Some(ClusterId(7)),
        incarnation: 1,
        uptime_ms: 2,
        state: "s".into(),
        problems: vec!["p".into()],
        settings: vec![Setting { key: "k".into(), value: "v".into(), source: "s".into() }],
        peers: vec![PeerView {
            address: "a:2".into(),
            node: Some("m".into()),
            last_hello_ms_ago: Some(3),
            last_error: Some("e".into()),
        }],
        pending_format: Some(Format(8)),
        warnings: vec!["w".into()],
        connections: 4,
        pid: 5,
    }
}

/// Returns an upgrade status with every field set.
pub(super) fn upgrade() -> Upgrade {
    let member = Member {
        role: Role::Queue,
        node: "n".into(),
        address: "a:1".into(),
        version: Some("v".into()),
        format: Some(Format(1)),
        up: true,
    };
    let in_force = Format(1);
    let latest = Format(2);
    let role = Role::Cache;
    let by_itself = true;
    Upgrade { role, in_force, latest, by_itself, members: vec![member] }
}

#[test]
fn log_levels() {
    let samples =
        [LogLevel::Error, LogLevel::Warn, LogLevel::Info, LogLevel::Debug, LogLevel::Trace];
    insta::assert_snapshot!(golden(&samples, variants!(LogLevel: Error Warn Info Debug Trace)));
}

pub(super) fn exit() -> ExitReport {
    let reason = Explanation::new("w")
        .with_condition(Condition::Stopped)
        .with_fix_in_message(Fix { caveat: "c".into(), ..Fix::start("f") });
    ExitReport { node: "n".into(), role: Role::Cache, address: "a".into(), ms_ago: 2, reason }
}

/// Returns a node report with a range of conditions, fix kinds and lookup results.
pub(super) fn node_report() -> NodeReport {
    let conditions = [
        Condition::Other,
        Condition::CannotListen { is_in_use: true },
        Condition::DataDirInUse,
        Condition::DataDirOfNode { node: "n".into() },
        Condition::FileError { is_denied: true },
        Condition::DataLeftBehind { cluster: ClusterId(1) },
        Condition::Diverged,
        Condition::StateDiffers { member: "m".into() },
        Condition::StoreSilent,
        Condition::Hidden,
    ];
    let setting = FixKind::RedisSetting { name: "n".into(), value: "v".into() };
    let kinds = [FixKind::Complete, FixKind::Restart, FixKind::InRedis, setting];
    let look_ups = [LookUp::Took(1), LookUp::Running(2), LookUp::Failed(3, "w".into())];
    let peer = |look_up| PeerReport {
        address: "a".into(),
        failure: Some("dns".into()),
        look_up: Some(look_up),
    };
    NodeReport {
        load: dsync_core::problem::NodeLoad::default(),
        supervisor: Some(dsync_core::problem::Supervisor::Systemd { unit: "u".to_owned() }),
        problems: conditions
            .map(|it| Problem {
                check: "c".into(),
                ..Problem::failure(CheckId::Leader, Explanation::new("w").with_condition(it))
            })
            .into(),
        local_problems: kinds
            .map(|it| Problem {
                check: "c".into(),
                ..Problem::warning(CheckId::Leader, "w").fix(Fix::new(it, "f"))
            })
            .into(),
        exits: vec![exit()],
        peers: look_ups.map(peer).into(),
    }
}

pub(super) fn sample_node_environment() -> NodeEnvironment {
    NodeEnvironment {
        container: true,
        host_name: "h".into(),
        disk: Some((1, 2)),
        open_files: Some(3),
        wall_ms: 4,
        redis: Some(RedisObservation {
            master: Some(("h".into(), 1)),
            foreign_prefixes: vec!["p".into()],
            databases: vec![(0, 1)],
            address: "r:1".into(),
            class: RedisClass::Ok,
            detail: "d".into(),
            error: Some(dsync_core::redis::errors::KnownError::Busy),
            valkey_version: Some("8".into()),
            never_syncs: true,
            run_id: Some("i".into()),
            version: Some("7".into()),
            replica: Some(false),
            aof: Some(true),
            disk_fault: Some("f".into()),
            eviction: Some("e".into()),
            used: Some(5),
            limit: Some(6),
            clock_ahead_ms: Some(-7),
            refuses_writes: Some("w".into()),
            ping_us: Some(8),
        }),
    }
}

pub(super) fn members() -> MemberList {
    let member = |state| MemberView {
        node: "n".into(),
        address: "a".into(),
        state,
        is_live: true,
        matched: Some(300),
    };
    MemberList {
        members: [MemberState::Voter, MemberState::Joining, MemberState::Leaving]
            .map(member)
            .into(),
        last_index: 301,
        pending: Some("p".into()),
        stuck: Some("s".into()),
        advice: vec!["v".into()],
    }
}

pub(super) fn raft_status() -> RaftStatus {
    let replication = Replication {
        id: 1,
        node: "n".into(),
        matched: Some(2),
        lag: 3,
        heartbeat_age_ms: Some(4),
    };
    RaftStatus {
        node: "n".into(),
        address: "a:1".into(),
        id: 1,
        cluster: Some(ClusterId(2)),
        state: "leader".into(),
        term: 3,
        vote: Some((4, true)),
        leader: Some("n".into()),
        last_log_index: 5,
        flushed: 6,
        committed: 7,
        applied: 8,
        snapshot: 9,
        purged: 10,
        voters: vec![("n".into(), "a:1".into(), 11)],
        learners: vec![],
        joint: true,
        quorum_ack_age_ms: Some(12),
        leader_contact_age_ms: Some(13),
        replication: vec![replication],
        fsync_p50_us: 14,
        fsync_p99_us: 15,
        elections_last_minute: 16,
        last_election: Some("e".into()),
        fingerprint: 17,
        state_hash: 18,
        election_timeout_ms: (300, 600),
        problems: vec!["p".into()],
    }
}
