//! Golden encodings of the messages, which must never change. A variant's position is its number on
//! the wire.
//!
//! Changing an existing line of a snapshot breaks running clusters. Add new lines at the end of
//! their list.

use dsync::api::*;
use dsync::peer::*;
use dsync_core::lock::*;
use dsync_core::node::{ClusterId, DirectoryEntry, Hello, Role};
use dsync_core::problem::{ProbeReport, ProbeRequest};
use dsync_core::protocol::name::Name;
use dsync_core::raft::change::MemberRequest;
use dsync_core::{Code, Effect, Fault};
use dsync_harness::variants;
use dsync_harness::wire::golden::{golden, hex};
use serde::Serialize;

use super::golden_logs;
use super::golden_peer::vote;

fn encode_hex<T: Serialize>(value: &T) -> String {
    hex(&postcard::to_stdvec(value).unwrap_or_default())
}

fn answer<T>(result: T) -> Answer<T> {
    Answer { served_by: "n".into(), address: "a:1".into(), result: Ok(result) }
}

fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a name")
}

fn key() -> RequestKey {
    RequestKey::Session { session: SessionId(300), seq: 5 }
}

fn grant() -> Grant {
    Grant { lock: name("l"), mode: Mode::Permits { take: 1, of: 3 }, token: Token(7), count: 1 }
}

fn holder() -> Holder {
    Holder {
        owner: name("o"),
        session: SessionId(3),
        mode: Mode::Shared,
        token: Token(4),
        count: 2,
        expires_in_ms: 99,
    }
}

fn cycle_step() -> CycleStep {
    CycleStep { waiter: name("a"), session: SessionId(1), lock: name("l"), holder: name("b") }
}

fn delay() -> Delay {
    Delay { remaining_ms: 9, reason: "why".into() }
}

fn lock_view() -> LockView {
    let waiter = Waiter {
        owner: name("w"),
        session: SessionId(8),
        mode: Mode::Exclusive,
        position: 1,
        waiting_ms: 2,
        group: vec![name("g")],
        upgrade: true,
    };
    LockView {
        name: name("l"),
        mode: Some(Mode::Shared),
        holders: vec![holder()],
        waiters: vec![waiter],
        delay: Some(delay()),
        more_holders: 5,
        more_waiters: 6,
    }
}

/// Returns a sample of each variant, with every field set.
pub(crate) fn all_lock_requests() -> Vec<LockRequest> {
    let request = Request { key: key(), first_outstanding: 4, command: Command::CloseSession };
    vec![
        LockRequest::Do(request),
        LockRequest::KeepAlive { session: SessionId(300) },
        LockRequest::Await { key: RequestKey::Detached(u128::MAX), wait_ms: 5_000 },
        LockRequest::Get { lock: name("l") },
        LockRequest::List { prefix: "p".into(), waiting: true, after: Some(name("a")), limit: 9 },
        LockRequest::Validate { lock: name("l"), token: Token(u64::MAX) },
        LockRequest::WaitGraph,
        LockRequest::Sessions { after: SessionId(1), limit: 2 },
        LockRequest::Events { from_index: 1, wait_ms: 2 },
        LockRequest::Holding {
            lock: name("l"),
            token: Token(7),
            known: GrantStatus::Revoked { by: name("b"), grace_ms: 9 },
            wait_ms: 2,
        },
        LockRequest::Holders { locks: vec![name("l")], each: 2 },
        LockRequest::Skipped { lock: Some(name("l")) },
    ]
}

#[test]
fn lock_requests() {
    let samples = all_lock_requests();
    insta::assert_snapshot!(golden(
        &samples,
        variants!(LockRequest: Do KeepAlive Await Get List Validate WaitGraph Sessions Events Holding
            Holders Skipped)
    ));
}

/// Returns a sample of each variant, with every field set.
pub(crate) fn all_commands() -> Vec<Command> {
    let lock = name("l");
    let token = Token(7);
    let wait_ms = 1_000;
    let owner = name("o");
    let wants = vec![LockSpec { lock: lock.clone(), mode: Mode::Exclusive }];
    [
        Command::OpenSession {
            ttl_ms: 15_000,
            owner: owner.clone(),
            meta: "m".into(),
            ephemeral: true,
        },
        Command::CloseSession,
        Command::from(Acquire {
            wait_ms,
            policy: Policy::WaitDie,
            max_hold_ms: 2,
            ..Acquire::new(wants, Requester::Owner { owner: owner.clone(), age: 1 })
        }),
        Command::Cancel { target: key() },
        Command::Release { lock: lock.clone(), token: None, owner: Some(owner), all: true },
        Command::Renew { lock: lock.clone(), token, ttl_ms: Some(1) },
        Command::Convert { lock: lock.clone(), token, to: Mode::Shared, wait_ms },
        Command::ForceRelease { lock, token, actor: name("a"), reason: "r".into() },
        Command::Acknowledge { awaited: vec![1, 300] },
        Command::RaiseToken { to: token },
        Command::from(Acquire {
            waiting_ttl_ms: 5_000,
            wait_ms: 1_000,
            ..Acquire::new(
                vec![LockSpec { lock: name("l"), mode: Mode::Exclusive }],
                Requester::Take {
                    session: Some(NewSession {
                        owner: name("o"),
                        meta: "m".into(),
                        ttl_ms: 60_000,
                    }),
                    line: vec![1, 300],
                    self_renewing: false,
                },
            )
        }),
        Command::from(Acquire {
            waiting_ttl_ms: 5_000,
            wait_ms: 1_000,
            ..Acquire::new(
                vec![LockSpec { lock: name("l"), mode: Mode::Exclusive }],
                Requester::Take {
                    session: Some(NewSession {
                        owner: name("o"),
                        meta: "m".into(),
                        ttl_ms: 60_000,
                    }),
                    line: vec![1, 300],
                    self_renewing: true,
                },
            )
        }),
        Command::ReleaseLevel { lock: name("l"), token, session: SessionId(3) },
        Command::RenewLevel { lock: name("l"), token, session: SessionId(3), ttl_ms: Some(2_000) },
        Command::CloseLater { after_ms: 2_000, meta: "m".into() },
    ]
    .into_iter()
    .chain(commands_with_notes())
    .collect()
}

fn commands_with_notes() -> [Command; 2] {
    [
        Command::from(Acquire {
            wait_ms: 1_000,
            max_hold_ms: 10,
            note: "n".into(),
            waiting_ttl_ms: 5_000,
            ..Acquire::new(
                vec![LockSpec { lock: name("l"), mode: Mode::Exclusive }],
                Requester::Owner { owner: name("o"), age: 9 },
            )
        }),
        Command::from(Acquire {
            waiting_ttl_ms: 5_000,
            wait_ms: 1_000,
            max_hold_ms: 10,
            note: "n".into(),
            ..Acquire::new(
                vec![LockSpec { lock: name("l"), mode: Mode::Exclusive }],
                Requester::Take { session: None, line: vec![1, 300], self_renewing: true },
            )
        }),
    ]
}

#[test]
fn commands() {
    insta::assert_snapshot!(dsync_harness::wire::golden::golden_with_gaps(
        &all_commands(),
        &[2, 10, 11, 15, 16],
        variants!(Command: OpenSession CloseSession Acquire Cancel Release Renew Convert ForceRelease
            Acknowledge RaiseToken ReleaseLevel RenewLevel CloseLater)
    ));
}

#[test]
fn outcomes() {
    let session = SessionId(3);
    let samples = [
        Outcome::SessionOpened { session, ttl_ms: 1 },
        Outcome::SessionClosed,
        Outcome::Granted(vec![grant()]),
        Outcome::Queued { position: 1, blockers: vec![holder()] },
        Outcome::WouldBlock { holders: vec![], delay: Some(delay()) },
        Outcome::Timeout,
        Outcome::Deadlock(vec![cycle_step()]),
        Outcome::Wounded { lock: name("l"), by: name("b") },
        Outcome::Cancelled,
        Outcome::Released { token: Token(7), remaining: 0 },
        Outcome::Renewed { expires_in_ms: 1, session },
        Outcome::Converted(grant()),
        Outcome::SessionExpired,
        Outcome::NotHolder { current: vec![holder()] },
        Outcome::LimitReached("l".into()),
        Outcome::StaleSeq,
        Outcome::Invalid("i".into()),
        Outcome::Acknowledged,
        Outcome::TokenRaised { last: Token(7) },
        Outcome::Taken { session, ttl_ms: 60_000, grants: vec![grant()] },
        Outcome::Waits { session, ttl_ms: 5_000, position: 1, blockers: vec![holder()] },
        Outcome::Repeated,
    ];
    insta::assert_snapshot!(golden(
        &samples,
        variants!(Outcome: SessionOpened SessionClosed Granted Queued WouldBlock Timeout Deadlock
            Wounded Cancelled Released Renewed Converted SessionExpired NotHolder LimitReached
            StaleSeq Invalid Acknowledged TokenRaised Taken Waits Repeated)
    ));
}

#[test]
fn events() {
    let lock = name("l");
    let token = Token(7);
    let session = SessionId(3);
    let owner = name("o");
    let samples = [
        EventKind::Granted { grant: grant(), owner: owner.clone(), session },
        EventKind::Released { lock: lock.clone(), token, owner: owner.clone(), why: "w".into() },
        EventKind::Revoke { lock, token, session, by: name("b"), grace_ms: 1 },
        EventKind::SessionExpired { session, owner },
        EventKind::Deadlock(vec![cycle_step()]),
    ];
    insta::assert_snapshot!(golden(
        &samples,
        variants!(EventKind: Granted Released Revoke SessionExpired Deadlock)
    ));
}

#[test]
fn lock_replies() {
    let session = SessionView {
        session: SessionId(3),
        owner: name("o"),
        meta: "m".into(),
        ttl_ms: 1,
        expires_in_ms: 2,
        grants: 3,
        tickets: 4,
    };
    let samples = [
        LockReply::Outcome(Outcome::Timeout),
        LockReply::KeptAlive { expires_in_ms: 15_000 },
        LockReply::Lookup(Lookup::Pending { position: 2 }),
        LockReply::Lookup(Lookup::Done(Outcome::Timeout)),
        LockReply::Lookup(Lookup::Unknown),
        LockReply::Lock(Some(lock_view())),
        LockReply::Locks { items: vec![lock_view()], more: true },
        LockReply::Valid(Some(holder())),
        LockReply::WaitGraph { steps: vec![cycle_step()], more: true },
        LockReply::Sessions { items: vec![session], more: true },
        LockReply::Holding(GrantStatus::Held),
        LockReply::Holding(GrantStatus::Revoked { by: name("b"), grace_ms: 9 }),
        LockReply::Holding(GrantStatus::Gone),
        LockReply::Holders(vec![HolderDetails {
            lock: name("l"),
            holder: holder(),
            note: Some("n".into()),
            held_ms: Some(9),
            hold_left_ms: Some(8),
        }]),
        LockReply::Events(EventPage {
            items: vec![EventDetails {
                event: Event { index: 1, at_ms: 2, kind: EventKind::Deadlock(Vec::new()) },
                note: Some("n".into()),
                time_ms: Some(3),
            }],
            next_index: 4,
            gap: false,
        }),
        LockReply::Skipped(vec![(name("l"), super::queue_samples::skipped_lock())]),
    ];
    insta::assert_snapshot!(golden(
        &samples,
        variants!(LockReply: Outcome KeptAlive Lookup Lock Locks Valid WaitGraph Sessions Events
            Holding Holders Skipped)
    ));
}

/// Returns a sample of each variant, with every field set.
pub(super) fn all_admin_requests() -> Vec<AdminRequest> {
    vec![
        AdminRequest::Ping,
        AdminRequest::NodeInfo,
        AdminRequest::Directory,
        AdminRequest::RaftStatus,
        AdminRequest::RaftProbe,
        AdminRequest::RaftTransfer { to: "n".into() },
        AdminRequest::RaftReplace { node: "n".into() },
        AdminRequest::SnapshotRead { id: 1, offset: 2 },
        AdminRequest::SnapshotWrite { id: 1, offset: 2, data: vec![3], done: true },
        AdminRequest::DialCheck { address: "a:1".into() },
        AdminRequest::Surroundings { writes: true },
        golden_logs::request(),
        AdminRequest::Formats,
        AdminRequest::FinishUpgrade,
        AdminRequest::Members(MemberRequest::Show),
        AdminRequest::Members(MemberRequest::Add(vec!["a".into()])),
        AdminRequest::Members(MemberRequest::Remove(vec!["r".into()])),
        AdminRequest::Report,
        AdminRequest::ClientProbe(ProbeRequest { role: Role::Queue, within_ms: 1 }),
        AdminRequest::Init,
        AdminRequest::Found(RoleRequest { role: Role::Queue }),
        AdminRequest::Accept(RoleRequest { role: Role::Cache }),
        AdminRequest::Tokens(TokenChange { list: "l".into() }),
        AdminRequest::CheckRestore(RestoreCheck { bytes: 1, end: vec![2], import_memory: 0 }),
        AdminRequest::CheckDataLoss,
        AdminRequest::ClearDataLoss,
        AdminRequest::Usage,
        AdminRequest::RedisBackup { backup: 1, step: dsync_core::queue::redis::BackupStep::Renew },
    ]
}

#[test]
fn admin_requests() {
    let samples = all_admin_requests();
    insta::assert_snapshot!(golden(
        &samples,
        variants!(AdminRequest: Ping NodeInfo Directory RaftStatus RaftProbe RaftTransfer RaftReplace
            SnapshotRead SnapshotWrite DialCheck Surroundings Logs Formats FinishUpgrade
            Members Report ClientProbe Init Found Accept Tokens CheckRestore
            CheckDataLoss ClearDataLoss Usage RedisBackup)
    ));
}

fn directory_entry() -> DirectoryEntry {
    DirectoryEntry {
        node: name("n"),
        role: Role::Cache,
        address: "a:1".into(),
        incarnation: 1,
        version: "v".into(),
        heard_ms_ago: 2,
    }
}

#[test]
fn admin_replies() {
    let probe = Probe {
        index: 1,
        term: 2,
        flushed_us: 3,
        acked_us: vec![("n".into(), 4)],
        committed_us: 5,
        applied_us: 6,
    };
    let dial = DialReport {
        class: "ok".into(),
        detail: "d".into(),
        node: Some("n".into()),
        elapsed_ms: 1,
    };
    let samples = [
        AdminReply::Pong,
        AdminReply::Node(Box::new(golden_logs::node_info())),
        AdminReply::Directory(vec![directory_entry()]),
        AdminReply::Raft(Box::new(golden_logs::raft_status())),
        AdminReply::Probe(probe),
        AdminReply::Done("d".into()),
        AdminReply::Snapshot { id: 1, total: 2, data: vec![3] },
        AdminReply::Dial(dial),
        AdminReply::Surroundings(Box::new(golden_logs::sample_node_environment())),
        AdminReply::Logs(golden_logs::page()),
        AdminReply::Formats(Box::new(golden_logs::upgrade())),
        AdminReply::Members(Box::new(golden_logs::members())),
        AdminReply::Report(Box::new(golden_logs::node_report())),
        AdminReply::ClientProbe(Box::new(ProbeReport::new(Some(
            dsync_core::protocol::error::CausedFault::unavailable("m")
                .because(dsync_core::protocol::error::Cause::Stopping),
        )))),
        AdminReply::Tokens(TokenReport { list: "l".into(), accepted: "a".into() }),
        AdminReply::Restored { count: 1 },
        AdminReply::Usage(Box::default()),
    ];
    insta::assert_snapshot!(golden(
        &samples,
        variants!(AdminReply: Pong Node Directory Raft Probe Done Snapshot Dial Surroundings Logs
            Formats Members Report ClientProbe Tokens Restored Usage)
    ));
}

#[test]
fn faults() {
    let codes = golden(
        &Code::ALL,
        variants!(Code: InvalidArgument NotFound Unavailable Internal Conflict Timeout Incompatible
            WrongCluster NotOwner Deadlock Wounded SessionExpired LimitReached WrongRole Denied
            WouldBlock),
    );
    let effects = [Effect::None, Effect::Done, Effect::Unknown];
    let effects = golden(&effects, variants!(Effect: None Done Unknown));
    let fault = Fault::unknown("m").hint("h");
    let bytes = postcard::to_stdvec(&fault).unwrap_or_default();
    insta::assert_snapshot!(format!("{codes}{effects}Fault {bytes:02x?}"));
}

/// Covers the RPC methods and the envelopes around every request and reply.
#[test]
fn services() {
    let head = || RequestHeader {
        request_id: 300,
        hops: 1,
        target: Some("t".into()),
        ..RequestHeader::default()
    };
    let hello = || Hello {
        node: name("n"),
        role: Role::Queue,
        address: "a:1".into(),
        incarnation: 1,
        version: "v".into(),
        raft_id: 2,
        fingerprint: 3,
        members: vec!["m".into()],
        initialized: true,
        cluster: Some(ClusterId(4)),
        voters: vec![("v".into(), 5)],
        directory: vec![directory_entry()],
    };
    let to = Destination { cluster: ClusterId(1), to: 2, from: 3 };
    let call = RaftCall::Vote { vote: vote(), last: None, pre: false, transfer: true };
    let lock = LockRequest::WaitGraph;
    let admin = AdminRequest::Ping;
    let lines = [
        encode_hex(&NodeRequest::Lock { head: head(), request: lock }),
        encode_hex(&NodeRequest::Admin { head: head(), request: admin }),
        encode_hex(&NodeResponse::Lock(answer(LockReply::Lock(None)).into())),
        encode_hex(&NodeResponse::Admin(answer(AdminReply::Pong).into())),
        encode_hex(&PeerRequest::Hello { from: hello() }),
        encode_hex(&PeerRequest::Raft { to, call }),
        encode_hex(&PeerResponse::Hello(Ok(hello()))),
        encode_hex(&PeerResponse::Raft(Ok(RaftReply::Conflict))),
        encode_hex(&PeerRequest::Exits { exit: golden_logs::exit() }),
        encode_hex(&PeerResponse::Exits(Ok(()))),
        encode_hex(&PeerRequest::Tokens { news: TokenNews { digest: 1, list: "l".into() } }),
        encode_hex(&PeerResponse::Tokens(Ok(TokenNews { digest: 2, list: "l".into() }))),
        encode_hex(&PeerRequest::ScanCursor { cursor: 300 }),
        encode_hex(&PeerResponse::ScanCursor(Ok(Some(name("k").into())))),
    ];
    insta::assert_snapshot!(lines.join("\n"));
}
