//! Uses the admin messages, which inspect and manage nodes.

use dsync::message::admin::{
    About, AdminReply, AdminRequest, Departure, DialReport, DirectoryEntry, Format, LOGS_MAX,
    LOGS_WAIT_MAX_MS, LogLevel, LogLine, LogPage, MemberList, MemberRequest, MemberState,
    MemberView, NodeEnvironment, NodeInfo, NodeProblem, PeerView, Probe, RaftId, RaftStatus,
    RedisClass, RedisObservation, Replication, SelfReport, Setting, Upgrade, Upgrading,
};
use dsync::{ClusterId, Fault, Name, Role};

use crate::public_api::any;

fn use_accessors(line: &LogLine, entry: &DirectoryEntry, id: RaftId) -> bool {
    let _: Option<&str> = line.event();
    let class = RedisClass::parse(line.level.as_str());
    let limits = u64::from(LOGS_MAX) + LOGS_WAIT_MAX_MS;
    entry.fits() && class.as_str() == "ok" && id < limits
}

fn use_upgrade_status(upgrade: &Upgrade) -> bool {
    let Upgrade { role, in_force, latest, by_itself, members } = upgrade;
    let known = |one: &Upgrading| {
        let Upgrading { role: of, node, address, version, format, up } = one;
        let named = of == role && node != address && version.is_some();
        named && *up && format.is_some_and(|format| format >= Format::FIRST)
    };
    let done = upgrade.is_finished() || !upgrade.is_left_open() || upgrade.missing().is_empty();
    let checked: Result<Format, String> = Format::LATEST.check();
    done && *by_itself && in_force <= latest && members.iter().all(known) && checked.is_ok()
}

fn self_report() -> SelfReport {
    let problem = |about| NodeProblem {
        check: any::<String>(),
        about,
        is_failure: any::<bool>(),
        cause: any::<String>(),
        fix: any::<String>(),
        since_ms: any::<u64>(),
    };
    let departure = Departure {
        node: any::<String>(),
        role: any::<Role>(),
        address: any::<String>(),
        why: any::<String>(),
        ms_ago: any::<u64>(),
    };
    let problems = [About::Node, About::Store, About::Group].map(problem).into();
    SelfReport { problems, departures: vec![departure] }
}

fn members() -> MemberList {
    let member = |state| MemberView {
        node: any::<String>(),
        address: any::<String>(),
        state,
        is_live: any::<bool>(),
        matched: any::<Option<u64>>(),
    };
    MemberList {
        members: [MemberState::Voter, MemberState::Joining, MemberState::Leaving]
            .map(member)
            .into(),
        last_index: any::<u64>(),
        pending: any::<Option<String>>(),
        stuck: any::<Option<String>>(),
        advice: any::<Vec<String>>(),
    }
}

fn admin_reply() -> [AdminReply; 14] {
    [
        AdminReply::Pong,
        AdminReply::Node(any::<Box<NodeInfo>>()),
        AdminReply::Directory(any::<Vec<DirectoryEntry>>()),
        AdminReply::Raft(any::<Box<RaftStatus>>()),
        AdminReply::Probe(any::<Probe>()),
        AdminReply::Done(any::<String>()),
        AdminReply::Snapshot { id: any::<u64>(), total: any::<u64>(), data: any::<Vec<u8>>() },
        AdminReply::Dial(any::<DialReport>()),
        AdminReply::Surroundings(any::<Box<NodeEnvironment>>()),
        AdminReply::Logs(any::<LogPage>()),
        AdminReply::Formats(any::<Box<Upgrade>>()),
        AdminReply::SelfReport(self_report()),
        AdminReply::Probed(any::<Option<Fault>>()),
        AdminReply::Members(Box::new(members())),
    ]
}

fn admin_request() -> [AdminRequest; 19] {
    [
        AdminRequest::Ping,
        AdminRequest::NodeInfo,
        AdminRequest::Directory,
        AdminRequest::RaftStatus,
        AdminRequest::RaftProbe,
        AdminRequest::RaftTransfer { to: any::<String>() },
        AdminRequest::RaftReplace { node: any::<String>() },
        AdminRequest::SnapshotRead { id: any::<u64>(), offset: any::<u64>() },
        AdminRequest::SnapshotWrite {
            id: any::<u64>(),
            offset: any::<u64>(),
            data: any::<Vec<u8>>(),
            done: any::<bool>(),
        },
        AdminRequest::DialCheck { address: any::<String>() },
        AdminRequest::Surroundings { writes: any::<bool>() },
        AdminRequest::Logs {
            after: any::<u64>(),
            level: any::<LogLevel>(),
            events_only: any::<bool>(),
            limit: any::<u32>(),
            wait_ms: any::<u64>(),
        },
        AdminRequest::Formats,
        AdminRequest::FinishUpgrade,
        AdminRequest::SelfReport,
        AdminRequest::ClientProbe { role: any::<Role>(), within_ms: any::<u64>() },
        AdminRequest::Members(MemberRequest::Show),
        AdminRequest::Members(MemberRequest::Add(any::<Vec<String>>())),
        AdminRequest::Members(MemberRequest::Remove(any::<Vec<String>>())),
    ]
}

fn dial_report() -> DialReport {
    DialReport {
        class: any::<String>(),
        detail: any::<String>(),
        node: any::<Option<String>>(),
        elapsed_ms: any::<u64>(),
    }
}

fn log_line() -> LogLine {
    LogLine {
        seq: any::<u64>(),
        at_ms: any::<u64>(),
        level: any::<LogLevel>(),
        target: any::<String>(),
        message: any::<String>(),
        fields: any::<Vec<(String, String)>>(),
    }
}

fn log_page() -> LogPage {
    LogPage {
        incarnation: any::<u64>(),
        lines: any::<Vec<LogLine>>(),
        next: any::<u64>(),
        missed: any::<bool>(),
    }
}

fn node_info() -> NodeInfo {
    NodeInfo {
        node: any::<String>(),
        role: any::<Role>(),
        address: any::<String>(),
        listen: any::<String>(),
        version: any::<String>(),
        cluster: any::<Option<ClusterId>>(),
        incarnation: any::<u64>(),
        uptime_ms: any::<u64>(),
        state: any::<String>(),
        problems: any::<Vec<String>>(),
        settings: any::<Vec<Setting>>(),
        peers: any::<Vec<PeerView>>(),
        warnings: any::<Vec<String>>(),
        connections: any::<u32>(),
        pid: any::<u32>(),
    }
}

fn peer_view() -> PeerView {
    PeerView {
        address: any::<String>(),
        node: any::<Option<String>>(),
        last_hello_ms_ago: any::<Option<u64>>(),
        last_error: any::<Option<String>>(),
    }
}

fn probe() -> Probe {
    Probe {
        index: any::<u64>(),
        term: any::<u64>(),
        flushed_us: any::<u64>(),
        acked_us: any::<Vec<(String, u64)>>(),
        committed_us: any::<u64>(),
        applied_us: any::<u64>(),
    }
}

fn raft_status() -> RaftStatus {
    RaftStatus {
        node: any::<String>(),
        address: any::<String>(),
        id: any::<RaftId>(),
        cluster: any::<Option<ClusterId>>(),
        state: any::<String>(),
        term: any::<u64>(),
        vote: any::<Option<(RaftId, bool)>>(),
        leader: any::<Option<String>>(),
        last_log_index: any::<u64>(),
        flushed: any::<u64>(),
        committed: any::<u64>(),
        applied: any::<u64>(),
        snapshot: any::<u64>(),
        purged: any::<u64>(),
        voters: any::<Vec<(String, String, RaftId)>>(),
        learners: any::<Vec<(String, String, RaftId)>>(),
        joint: any::<bool>(),
        quorum_ack_age_ms: any::<Option<u64>>(),
        leader_contact_age_ms: any::<Option<u64>>(),
        replication: any::<Vec<Replication>>(),
        fsync_p50_us: any::<u64>(),
        fsync_p99_us: any::<u64>(),
        elections_last_minute: any::<u32>(),
        last_election: any::<Option<String>>(),
        fingerprint: any::<u64>(),
        state_hash: any::<u64>(),
        election_timeout_ms: any::<(u64, u64)>(),
        problems: any::<Vec<String>>(),
    }
}

fn replication() -> Replication {
    Replication {
        id: any::<RaftId>(),
        node: any::<String>(),
        matched: any::<Option<u64>>(),
        lag: any::<u64>(),
        heartbeat_age_ms: any::<Option<u64>>(),
    }
}

fn setting() -> Setting {
    Setting { key: any::<String>(), value: any::<String>(), source: any::<String>() }
}

fn node_environment() -> NodeEnvironment {
    NodeEnvironment {
        container: any::<bool>(),
        host_name: any::<String>(),
        disk: any::<Option<(u64, u64)>>(),
        open_files: any::<Option<u64>>(),
        wall_ms: any::<u64>(),
        redis: any::<Option<RedisObservation>>(),
    }
}

fn directory_entry() -> DirectoryEntry {
    DirectoryEntry {
        node: any::<Name>(),
        role: any::<Role>(),
        address: any::<String>(),
        incarnation: any::<u64>(),
        version: any::<String>(),
        heard_ms_ago: any::<u64>(),
    }
}

fn redis_observation() -> RedisObservation {
    RedisObservation {
        address: any::<String>(),
        class: any::<RedisClass>(),
        detail: any::<String>(),
        run_id: any::<Option<String>>(),
        version: any::<Option<String>>(),
        replica: any::<Option<bool>>(),
        aof: any::<Option<bool>>(),
        disk_fault: any::<Option<String>>(),
        eviction: any::<Option<String>>(),
        used: any::<Option<u64>>(),
        limit: any::<Option<u64>>(),
        clock_ahead_ms: any::<Option<i64>>(),
        refuses_writes: any::<Option<String>>(),
        ping_us: any::<Option<u64>>(),
    }
}
