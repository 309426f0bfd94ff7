//! Golden encodings of the cache's messages to clients, other nodes and the store. Changing an
//! existing line breaks running clusters. Add new lines at the end.

use std::sync::Arc;

use dsync::api::*;
use dsync::peer::{CacheAnswer, CacheCall, PeerRequest, PeerResponse};
use dsync_core::cache::command::*;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::eviction::{Candidate, Policy, Usage};
use dsync_core::cache::import::{Change, Obstacle, Phase, Status, Step};
use dsync_core::cache::item::{Expiry, Item};
use dsync_core::cache::op::{Action, Condition, Op, Outcome, Value};
use dsync_core::cache::places::Places;
use dsync_core::cache::removal::Scope;
use dsync_core::cache::statistics::{Census, KeyCounts, Statistics};
use dsync_core::cache::stream::BatchResult;
use dsync_core::migrate::cache::{Member, Merged, Session, View, WritePayload, Writer};
use dsync_core::node::ClusterId;
use dsync_core::protocol::name::Name;
use dsync_core::resp::pubsub::{Inquiry, Kind};
use dsync_core::{Code, Fault};
use dsync_harness::variants;
use dsync_harness::wire::golden::{golden, hex};

use self::reports::{report, sample_inspection, sample_line_view, stats};

mod executed;
mod ordered;
mod reports;

fn name<T: TryFrom<String, Error = Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

fn key<K: TryFrom<String, Error = Fault>>() -> K {
    name("k")
}

fn value() -> Value {
    let tags = [name("s"), name("t")];
    Value { bytes: vec![0, 255].into(), tags: tags.as_slice().into() }
}

fn item() -> Item<Value> {
    Item { version: 300, value: Some(value()) }
}

fn set(condition: Condition) -> Action {
    Action::Set { value: value(), condition, ttl_ms: Some(400) }
}

fn op() -> Op {
    Op { request: u128::MAX, action: Action::Increment { by: -2 } }
}

fn session() -> Session {
    Session { epoch: 3, generation: 400 }
}

fn fault() -> Fault {
    Fault::new(Code::Conflict, "f")
}

fn member() -> Member {
    Member {
        node: name("n"),
        incarnation: 7,
        address: "a:1".into(),
        lease_ms: 2_000,
        writes_back: true,
    }
}

fn view() -> View {
    View { epoch: 3, run: "r".into(), members: vec![member()], silent: vec![member()], back: true }
}

fn prefix() -> Selector {
    Selector::Prefix("p".into())
}

fn key_view() -> KeyView {
    let tags: Arc<[Name]> = [name("t")].as_slice().into();
    KeyView { key: key(), version: 300, bytes: 2, collection: None, ttl_ms: Some(400), tags }
}

fn scope() -> Scope {
    Scope::new(vec![prefix()], Some("~".into()))
}

fn places() -> Places {
    Places::parse("3,p").unwrap()
}

fn size() -> Size {
    Size { keys: 1, bytes: 300, limit: 400 }
}

fn usage() -> Usage {
    let policy = Policy::Evict;
    let size = size();
    Usage {
        policy,
        size,
        counted_bytes: 301,
        mark_bytes: 2,
        unused: 1,
        data_bytes: 5,
        undeclared_databases: 6,
        evictable: 3,
        evicted: 4,
    }
}

fn edit() -> Action {
    let condition = Condition::Present;
    let expiry = Expiry::After(400);
    Edit { kind: EditKind::Touch, condition, expiry, fence: Some(300) }.into()
}

/// Returns a sample of each variant, with every field set.
fn key_requests() -> Vec<KeyRequest> {
    vec![
        KeyRequest::Get { keys: vec![key()], max_stale_ms: Some(300) },
        KeyRequest::Do { changes: vec![(key(), edit())] },
        KeyRequest::Inspect { key: key() },
        KeyRequest::Line { key: key() },
        KeyRequest::Keys { of: prefix(), after: Some(key()), limit: 300 },
        KeyRequest::Load { key: key(), lease_ms: 300, wait_ms: 400, stale_ms: 500 },
        KeyRequest::RenewLoad { key: key(), ticket: 300, lease_ms: 400 },
        KeyRequest::ClearFence { key: key() },
        KeyRequest::Flush { prefixes: vec!["p".into()], outside: Some("~".into()), is_async: true },
        KeyRequest::Run { transactions: vec![executed::transaction()], late: Some(300) },
        KeyRequest::Lookups,
        KeyRequest::Elements { key: key(), cursor: 300 },
    ]
}

#[test]
fn what_format_3_adds() {
    let kinds = [
        EditKind::Set(value()),
        EditKind::Delete,
        EditKind::Increment(-2),
        EditKind::Touch,
        EditKind::Fill { value: value(), ticket: 300, stale_ms: 400 },
        EditKind::Store(value()),
        EditKind::Remove { up_to: 300, if_evictable: true },
    ];
    let expiries = [
        Expiry::Kept,
        Expiry::Never,
        Expiry::After(300),
        Expiry::AfterIfNone(300),
        Expiry::At(300),
    ];
    let turns = [LoadTurn::Value(get_result()), LoadTurn::Yours(300), LoadTurn::Busy];
    let text = [
        golden(&kinds, variants!(EditKind: Set Delete Increment Touch Fill Store Remove)),
        golden(&expiries, variants!(Expiry: Kept Never After AfterIfNone At)),
        golden(&Policy::ALL, variants!(Policy: Legacy Evict Refuse)),
        golden(&turns, variants!(LoadTurn: Value Yours Busy)),
        golden(
            &key_requests(),
            variants!(KeyRequest: Get Do Inspect Line Keys Load RenewLoad ClearFence Flush Run Lookups Elements),
        ),
    ];
    insta::assert_snapshot!(text.concat());
}

#[test]
fn actions_and_outcomes() {
    let conditions =
        [Condition::Always, Condition::Absent, Condition::Present, Condition::Version(300)];
    let always = Condition::Always;
    let actions = [set(always), Action::Delete { condition: always }, op().action, edit()];
    let outcomes = [
        Outcome::Set,
        Outcome::Deleted(true),
        Outcome::Number(-2),
        Outcome::Unmet(Some(300)),
        Outcome::NotANumber,
        Outcome::Overflow,
        Outcome::Full { used: 300, limit: 400 },
        Outcome::StaleFence(300),
        Outcome::Superseded,
        Outcome::NoRoom(300),
        Outcome::BeingRemoved,
        Outcome::PinsFull,
    ];
    insta::assert_snapshot!(
        [
            golden(&conditions, variants!(Condition: Always Absent Present Version)),
            golden(&actions, variants!(Action: Set Delete Increment Edit)),
            golden(
                &outcomes,
                variants!(Outcome: Set Deleted Number Unmet NotANumber Overflow Full StaleFence Superseded NoRoom BeingRemoved PinsFull)
            ),
        ]
        .concat()
    );
}

/// Returns a sample of each variant, with every field set.
pub(crate) fn all_requests() -> Vec<CacheRequest> {
    let first =
        [CacheRequest::Invalidate { of: prefix() }, CacheRequest::Stats, CacheRequest::View];
    let keys = key_requests().into_iter().map(CacheRequest::Key);
    let rest = [
        CacheRequest::Usage,
        CacheRequest::SetPolicy(Policy::Evict),
        CacheRequest::Import,
        CacheRequest::SkipImport,
        CacheRequest::Statistics,
        CacheRequest::LastingPrefixes,
        CacheRequest::ExemptingCollections,
        CacheRequest::Places,
        CacheRequest::Declare(places()),
        CacheRequest::Census(places()),
    ];
    first.into_iter().chain(keys).chain(rest).collect()
}

#[test]
fn requests() {
    let requests = all_requests();
    insta::assert_snapshot!(golden(
        &requests,
        variants!(CacheRequest: Invalidate Stats View Key Usage SetPolicy Import SkipImport Statistics LastingPrefixes ExemptingCollections Places Declare Census)
    ));
}

fn get_result() -> GetResult {
    GetResult { value: Some(value()), version: 300, from: Source::Shared, ttl_ms: Some(400) }
}

#[test]
fn replies() {
    let sources = [Source::Shared, Source::Memory, Source::Stale(300)];
    let changed = Changed { outcome: Outcome::Set, version: 300 };
    let replies = [
        CacheReply::Read(vec![get_result()]),
        CacheReply::Done(vec![Ok(changed), Err(fault())]),
        CacheReply::Invalidated(300),
        CacheReply::Inspected(sample_inspection()),
        CacheReply::Line(sample_line_view()),
        CacheReply::Stats(Box::new(stats())),
        CacheReply::View(report()),
        CacheReply::Keys { items: vec![key_view()], more: true },
        CacheReply::Load(LoadTurn::Busy),
        CacheReply::Found(true),
        CacheReply::Usage(usage()),
        CacheReply::Ran(executed::results()),
        CacheReply::Lookups((300, 400)),
        CacheReply::Import(Some(import_status())),
        CacheReply::Statistics(Box::new(Statistics {
            usage: usage(),
            databases: vec![KeyCounts { keys: 300, expiring: 2 }],
            expired: 400,
        })),
        CacheReply::Prefixes,
        CacheReply::Elements(reports::contents()),
        CacheReply::Collections,
        CacheReply::Places(places(), 300),
        CacheReply::Census(Box::<Census>::default()),
    ];
    let text = [
        golden(&sources, variants!(Source: Shared Memory Stale)),
        golden(
            &replies,
            variants!(CacheReply: Read Done Invalidated Inspected Line Stats View Keys Load Found Usage Ran Lookups Import Statistics Prefixes Elements Collections Places Census),
        ),
    ];
    insta::assert_snapshot!(text.concat());
}

#[test]
fn what_the_memory_is_asked() {
    let by = [Writer::Holder(name("n"), session()), Writer::Home(300)];
    let written = [
        WritePayload::Apply(op()),
        WritePayload::Put { value: value(), version: 300 },
        WritePayload::Merged(Merged { op: op(), earlier: 300 }),
    ];
    let holder = Writer::Holder(name("n"), session());
    let write = WritePayload::Apply(Op { request: 300, action: set(Condition::Absent) });
    let commands = [
        Command::Write { key: key(), by: holder, id: u128::MAX, write },
        Command::Fence { partition: 1_023, node: name("n"), session: session(), skip: 300 },
        Command::Replace { epoch: 3, view: view() },
        Command::TakeOver { epoch: 3, skip: 300 },
        Command::Evict { by: Writer::Home(3), keys: vec![(key(), 300)] },
        Command::SetPolicy { policy: Policy::Evict, if_none: true },
        Command::Claim { key: key(), id: 300, lease_ms: 400 },
        Command::RenewLoad { key: key(), ticket: 300, lease_ms: 400 },
        Command::Invalidating(prefix()),
        Command::ClearFence(key()),
        Command::BeginRemoval { id: 300, by: name("n"), scope: scope() },
        Command::EndRemoval(300),
        Command::SetClock(300),
        Command::Batch(ordered::batch()),
        Command::RecordLease { holder: ordered::batch().sender, lease_ms: 600 },
        Command::Open,
        executed::effects(),
        Command::Import(Step { position: 300, change: Change::Begin }),
        Command::Declare(places()),
    ];
    let queries = [
        Query::Get(key()),
        Query::Keys { of: prefix(), after: Some(key()), limit: 300 },
        Query::Size,
        Query::Usage,
        Query::Sample(vec![(300, 16)]),
        Query::Loading(key()),
        Query::Items(vec![key()]),
        Query::Removal(300),
        Query::Elements { key: key(), cursor: 300 },
    ];
    let asks = [
        StoreRequest::Do(Task::Log(Command::Open)),
        StoreRequest::Look(Query::Size),
        StoreRequest::Report(ordered::report()),
        StoreRequest::Read(vec![executed::transaction()]),
    ];
    let text = [
        golden(&by, variants!(Writer: Holder Home)),
        golden(&written, variants!(WritePayload: Apply Put Merged)),
        golden(
            &commands,
            variants!(Command: Write Fence Replace TakeOver Evict SetPolicy Claim RenewLoad Invalidating ClearFence BeginRemoval EndRemoval SetClock Batch RecordLease Open Effects Import Declare),
        ),
        golden(
            &queries,
            variants!(Query: Get Keys Size Usage Sample Loading Items Removal Elements),
        ),
        golden(&asks, variants!(StoreRequest: Do Look Report Read)),
    ];
    insta::assert_snapshot!(text.concat());
}

fn import_status() -> Status {
    let obstacle = Some(Obstacle::new("r", "f"));
    Status { phase: Phase::Keys, keys: 300, copied: 2, left_out: 1, obstacle, is_released: true }
}

#[test]
fn steps_of_the_import() {
    let changes = [
        Change::Begin,
        Change::Block(Obstacle::new("r", "f")),
        Change::State { policy: Some(Policy::Evict), version: 300, unstored_versions: 2, keys: 3 },
        Change::Keys { entries: Vec::new(), cursor: Some(key()) },
        Change::Fences(vec![(key(), 300)]),
        Change::Finish,
        Change::Skip,
        Change::Release,
    ];
    let phases = [
        Phase::NotBegun,
        Phase::Checking,
        Phase::Keys,
        Phase::Fences,
        Phase::Imported,
        Phase::Skipped,
    ];
    let text = [
        golden(&changes, variants!(Change: Begin Block State Keys Fences Finish Skip Release)),
        golden(&phases, variants!(Phase: NotBegun Checking Keys Fences Imported Skipped)),
    ];
    insta::assert_snapshot!(text.concat());
}

#[test]
fn what_the_memory_tells() {
    let done = [
        CommandResult::Written { item: item(), outcome: Some(Outcome::Set), ttl_ms: Some(400) },
        CommandResult::Fenced,
        CommandResult::Full { used: 300, limit: 400 },
        CommandResult::Is(true),
        CommandResult::NoRoom(300),
        CommandResult::Evicted(300),
        CommandResult::Claimed(300),
        CommandResult::Batch(dsync_core::migrate::cache::ordered::BatchResult::Closed),
        CommandResult::Applied(Some(300)),
        CommandResult::Executed(BatchResult::Outdated),
    ];
    let found = [
        QueryResult::Item { item: Item { version: 300, value: None }, ttl_ms: None, versions: 400 },
        QueryResult::Keys { keys: vec![key_view()], more: true },
        QueryResult::Size(size()),
        QueryResult::Usage(usage()),
        QueryResult::Sample(vec![Candidate { key: key(), version: 300, bytes: 400 }]),
        QueryResult::Loading { holder: Some(7), expired: Some((item(), 400)) },
        QueryResult::Items(vec![ordered::held()]),
        QueryResult::Removal(300, true),
        QueryResult::Elements(reports::contents()),
    ];
    let reply = [
        StoreReply::Done(CommandResult::Fenced),
        StoreReply::Found(QueryResult::Size(size())),
        StoreReply::Reported(ordered::report_reply()),
        StoreReply::Executed(BatchResult::Outdated, 1),
        StoreReply::Read(executed::read()),
    ];
    let text = [
        golden(
            &done,
            variants!(CommandResult: Written Fenced Full Is NoRoom Evicted Claimed Batch Applied Executed),
        ),
        golden(
            &found,
            variants!(QueryResult: Item Keys Size Usage Sample Loading Items Removal Elements),
        ),
        golden(&reply, variants!(StoreReply: Done Found Reported Executed Read)),
    ];
    insta::assert_snapshot!(text.concat());
}

#[test]
fn calls_between_nodes() {
    let calls = [
        CacheCall::Store { request: StoreRequest::Look(Query::Size), hops: 1 },
        CacheCall::Reads(vec![key()]),
        CacheCall::Subscriptions(Inquiry::Subscribers(Kind::Shard, vec![b"c".as_slice().into()])),
    ];
    let answers = [
        CacheAnswer::Store(StoreReply::Done(CommandResult::Fenced)),
        CacheAnswer::Reads(vec![15]),
        CacheAnswer::Subscriptions(Some([(b"c".as_slice().into(), 2)].into())),
    ];
    let text = [
        golden(&calls, variants!(CacheCall: Store Reads Subscriptions)),
        golden(&answers, variants!(CacheAnswer: Store Reads Subscriptions)),
    ];
    insta::assert_snapshot!(text.concat());
}

#[test]
fn services() {
    let head = RequestHeader {
        request_id: 300,
        hops: 1,
        target: Some("t".into()),
        ..RequestHeader::default()
    };
    let request = NodeRequest::Cache { head, request: CacheRequest::Stats };
    let result = Ok(CacheReply::Invalidated(300));
    let answer = Answer { served_by: "n".into(), address: "a:1".into(), result };
    let call = PeerRequest::Cache { cluster: ClusterId(9), call: CacheCall::Reads(vec![key()]) };
    let lines = [
        hex(&postcard::to_stdvec(&request).unwrap()),
        hex(&postcard::to_stdvec(&NodeResponse::Cache(answer.into())).unwrap()),
        hex(&postcard::to_stdvec(&call).unwrap()),
        hex(&postcard::to_stdvec(&PeerResponse::Cache(Ok(CacheAnswer::Reads(vec![15])))).unwrap()),
    ];
    insta::assert_snapshot!(lines.join("\n"));
}
