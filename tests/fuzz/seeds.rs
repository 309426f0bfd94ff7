//! Seed inputs for the fuzz targets, modeled on what nodes, clients and people really write.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use bytes::Bytes;
use dsync::api::{NodeRequest, NodeResponse, QueueRequest, RequestHeader};
use dsync::peer::{Entry, LogId, Member, Membership, Payload, PeerRequest, PeerResponse, Vote};
use dsync_core::access::Right;
use dsync_core::cache::command::{Command as Cache, Task};
use dsync_core::cache::executor::{Input, Pace, Source, execute};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::{Action, Condition, Op, Value};
use dsync_core::cache::stream::{Request, Seen, SenderId, Write, WriteBatch};
use dsync_core::lock::{
    Acquire, Command as Lock, LockSpec, Mode, Policy, Request as LockRequest, RequestKey,
    Requester, SessionId, Token,
};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Backoff, Command as Queue, JobId, Limits, NewJob, Receipt};
use dsync_core::raft::LogPosition;
use serde::Serialize;
use serde::de::DeserializeOwned;

use dsync_harness::fuzz::state_after;
use dsync_harness::source::root;
use dsync_harness::wire::golden::unhex;
use dsync_harness::wire::{frame, request_frame};

/// The name of the fuzz target, the name of the seed, and its bytes.
pub(super) type Seed = (&'static str, String, Vec<u8>);

pub(super) fn all() -> Vec<Seed> {
    let mut seeds = messages();
    let first: Vec<Vec<u8>> = ["lock_requests-list", "admin_requests-logs", "cache__requests-do"]
        .iter()
        .filter_map(|name| seeds.iter().find(|(_, seed, _)| seed == name))
        .map(|(_, _, message)| request_frame(7, (30, 0), message))
        .collect();
    seeds.push(("frames", "whole".to_owned(), [&[0x10][..], &first.concat()].concat()));
    let bodies = first.iter().flat_map(|whole| {
        let body = &whole[8..];
        [&[u8::try_from(body.len()).unwrap()], body].concat()
    });
    seeds.push(("frames", "bodies".to_owned(), [3].into_iter().chain(bodies).collect()));
    seeds.push((
        "frames",
        "huge".to_owned(),
        [&[0, 0xff, 0xff, 0xff, 0xff], &frame(b"")[..]].concat(),
    ));
    seeds.push(("frames", "nested".to_owned(), deeply_nested_request()));
    seeds.extend(text_seeds());
    seeds.extend(collection_seeds());
    seeds.extend(script_seeds());
    for (role, entries) in [(0, lock_entries()), (1, queue_entries()), (2, cache_entries())] {
        let bytes = [&[role][..], &entries].concat();
        let state = [&[role][..], &state_after(&bytes), &entries].concat();
        let name = ["lock", "queue", "cache"][usize::from(role)].to_owned();
        seeds.push(("backups", name.clone(), state));
        seeds.push(("commands", name, bytes));
    }
    seeds.extend(storage_seeds());
    seeds
}

/// Returns a request with 100 000 nested commands.
fn deeply_nested_request() -> Vec<u8> {
    let command = Queue::Once { key: 1, command: Box::new(Queue::Resume) };
    let queue = Name::parse("queue", "q").unwrap();
    let request = QueueRequest::Do { queue, command, wait_ms: 0, durability: None };
    let message = bytes(&NodeRequest::Queue { head: RequestHeader::default(), request });
    let body = request_frame(7, (30, 0), &message).split_off(8);
    let (head, rest) = body.split_at(body.len() - 5);
    [&[u8::MAX], head, "«100000:".as_bytes(), &rest[..2], "»".as_bytes(), &rest[2..]].concat()
}

fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap()
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

/// Returns every message of the golden snapshots, wrapped in its envelope.
fn messages() -> Vec<Seed> {
    let mut seeds = BTreeMap::new();
    // The request and reply headers, as they appear in the `services` snapshot.
    let head = "ac020101017400";
    let answer = "016e03613a3100";
    let around = [
        ("lock_requests", format!("00{head}")),
        ("lock_replies", format!("00{answer}")),
        ("admin_requests", format!("01{head}")),
        ("admin_replies", format!("01{answer}")),
        ("queue__requests_and_replies", format!("02{head}")),
        ("cache__requests", format!("03{head}")),
        ("cache__replies", format!("03{answer}")),
        ("services", String::new()),
        ("raft_calls", "01010203".to_owned()),
        ("calls_between_nodes", "0209".to_owned()),
    ];
    let folder = root().join("tests/recorded/snapshots");
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        let stem = path.file_stem().unwrap().to_string_lossy().into_owned();
        let found = around.iter().find(|(end, _)| stem.ends_with(end));
        let Some((end, before)) = found else { continue };
        for (number, line) in fs::read_to_string(&path).unwrap().lines().enumerate().skip(4) {
            let (variant, hex) = line.split_once(' ').unwrap_or(("", line));
            let variant =
                if variant.is_empty() { number.to_string() } else { variant.to_lowercase() };
            let Some(message) = unhex(&format!("{before}{hex}")) else { continue };
            let seed = format!("{end}-{variant}");
            if decodes_as::<NodeRequest>(&message) || decodes_as::<NodeResponse>(&message) {
                seeds.insert(("requests", seed), message);
            } else if decodes_as::<PeerRequest>(&message) || decodes_as::<PeerResponse>(&message) {
                seeds.insert(("peer_requests", seed), message);
            }
        }
    }
    seeds.into_iter().map(|((target, seed), message)| (target, seed, message)).collect()
}

fn decodes_as<T: DeserializeOwned>(message: &[u8]) -> bool {
    postcard::take_from_bytes::<T>(message).is_ok_and(|(_, rest)| rest.is_empty())
}

fn text_seeds() -> Vec<Seed> {
    let read = |path: &str| fs::read(root().join(path)).unwrap();
    let secret = dsync::secure::ClusterSecret::parse(&format!("{}A=", "A".repeat(42))).unwrap();
    let hash = "0".repeat(64);
    let tokens = format!("# a\nwriter ci {hash} 1830297600\nreader b@x {hash} never\n");
    let compose = "x-a: &a\n  networks: [n]\nservices:\n  one:\n    <<: *a\n    build: .\n    \
                   environment: [NODE_PORT=1, PEER_ADDRESSES=two:2]\n    ports: ['127.0.0.1:5:6/tcp', 7]\n    \
                   volumes: ['v:/x']\n    depends_on: [two]\n  two:\n    environment: {NODE_ID: a}\n    \
                   ports: [{target: 1, published: 2}]\n    healthcheck: {test: [CMD, curl]}\n    \
                   depends_on:\n      one: {condition: service_healthy}\n    scale: 3\nnetworks:\n  n:\n";
    let dockerfile = "ARG A\nFROM rust AS build\nCOPY a/b* --chown=x c/ ./\nRUN a && \\\n  # b\n  c\n\
                      FROM scratch\nCOPY --from=build /x /\nCMD [\"/x\"]\n\0*\n!a/**/b\n*.m?\n";
    let env = b"\xef\xbb\xbfexport NODE_TYPE=lock\r\nNODE_ID='a b' # c\nNODE_PORT=\"80\\$01\"\nLOCK_DELAY_MS = 1";
    let text = |target, seed: &str, text: &str| (target, seed.to_owned(), text.as_bytes().to_vec());
    vec![
        text(
            "greetings",
            "hail",
            "DSYNC/1 plane=client id=node%201%3D%C3%A9%25 ver=0.1.0 auth=t\r\n",
        ),
        text("greetings", "ok", "DSYNC/1 OK id=n role=lock cluster=00ab proto=1..1 ver=0.1.0\r\n"),
        text("greetings", "err", "DSYNC/1 ERR busy come back later\r\n"),
        text(
            "redis_commands",
            "array",
            "\0*4\r\n$5\r\nSETEX\r\n$1\r\n~\r\n$1\r\n5\r\n$0\r\n\r\n*0\r\n",
        ),
        text(
            "redis_commands",
            "inline",
            "\x02set 'a b' \"\\xff\" nx px 5 get\nkeys a[^b-c]*\r\nsetrange a 3 x\n",
        ),
        text("redis_commands", "long", "\x07*3\r\n$3\r\nSET\r\n$2000000\r\nabc"),
        text("first_bytes", "http", "GET / HTTP/1.1\r\nHost: a\r\n\r\n"),
        text("first_bytes", "redis", "*1\r\n$4\r\nPING\r\n"),
        text("first_bytes", "ssh", "SSH-2.0-OpenSSH_9.6\r\n"),
        text("first_bytes", "tls", "\u{16}\u{3}\u{1}\u{2}\0"),
        text("credentials", "tokens", &tokens),
        text("credentials", "token", secret.token(Right::Writer).expose()),
        text("credentials", "fingerprint", &secret.authority().to_string()),
        text("credentials", "secret", &secret.print()),
        text("credentials", "member", "dsync://c1/lock/node-lock-1"),
        text("dockerfiles", "small", dockerfile),
        text("compose_files", "small", compose),
        ("env_files", "lock".to_owned(), read("envs/lock_node1.env")),
        ("env_files", "cache".to_owned(), read("envs/cache_node1.env")),
        ("env_files", "odd".to_owned(), env.to_vec()),
    ]
}

/// Returns commands for each type of collection. A fuzzer would take long to guess their options.
fn collection_seeds() -> [Seed; 5] {
    [
        ("hash", "hset h a 1 b 2\nhincrby h a -3\nhincrbyfloat h b 1e2\nhrandfield h -3 withvalues\n\
                  hscan h 0 match a* count 1\nhdel h a\ncopy h g db 1 replace\nrenamenx h g\n"),
        ("list", "rpush l 3 1 2 1\nlinsert l before 2 x\nlset l -1 y\nlpos l 1 rank -1 count 0 maxlen 3\n\
                  lrem l -1 1\nlrange l 0 -2\nlmove l m left right\nltrim l 1 -1\n\
                  sort l by w_* limit 0 2 get # get h_*->f desc alpha store s\nlmpop 2 l m right count 2\n"),
        ("set", "sadd s a b c\nsadd t b\nsintercard 2 s t limit 1\nsdiffstore d s t\nsunion s t\n\
                 srandmember s -2\nsmove s t a\nsscan s 0 count 1\nspop s 2\n"),
        ("sorted_set", "zadd z gt ch 1 a -inf b 2.5 c\nzincrby z inf b\nzrange z (3 -inf byscore rev limit 0 2 withscores\n\
                        zrangestore y z [a + bylex\nzunionstore u 2 z y weights 0 inf aggregate max\n\
                        zrandmember z -2 withscores\nzremrangebyrank z 0 -3\nzmpop 1 z min count 2\n"),
        ("bits", "setbit b 9 1\nbitfield b overflow sat incrby i5 #1 100 set u8 3 7 get i64 0\n\
                  bitcount b 1 -2 bit\nbitpos b 0 1 -1 byte\nbitop xor c b b\n\
                  lcs b c idx minmatchlen 1 withmatchlen\nexpire b 5 gt\n"),
    ]
    .map(|(name, lines)| ("redis_commands", name.to_owned(), format!("\x10{lines}").into_bytes()))
}

/// Returns a valid input for each script of the target.
fn script_seeds() -> Vec<Seed> {
    let inputs: [(&str, &[u8]); 7] = [
        ("json", b"\n{\"a\":[1,-2.5e3,true,null],\"\\u00e9\\ud83d\\ude00\":{\"\":\"\\n\"}}"),
        (
            "msgpack",
            b"\n\x82\xa1a\x93\xcd\x01\x02\xd0\xff\xc0\x01\xcb\x3f\xf0\0\0\0\0\0\0\xdc\0\x01\xc3",
        ),
        ("struct", b">!4bi2xsc2<d\n\x01\0\0\x02\0a\0bc\0\0\0\0\0\0\0\0\0\xf0\x3f"),
        ("pattern", b"^(%a+)%s*[^%d_-]-%b()%f[%w]()%1?.$\nab x(y)ab?z"),
        ("format", b"(%5.2s) %08.3f%%\n12.5"),
        ("number", b"10\n 0x1fp-2 "),
        ("call", b"{\"map\":{\"a\":{\"err\":\"x\"}}}\n[\"hset\",\"h\",1.5,\"v\"]"),
    ];
    let seed = |(script, (name, input)): (u8, (&str, &[u8]))| {
        ("script_libraries", name.to_owned(), [&[script], input].concat())
    };
    (0..).zip(inputs).map(seed).collect()
}

/// Returns lock log entries that create sessions, grants and waiters of every kind.
fn lock_entries() -> Vec<u8> {
    let opened = |nonce, ephemeral| {
        let owner = name("ci");
        let meta = "m".to_owned();
        let command = Lock::OpenSession { ttl_ms: 15_000, owner, meta, ephemeral };
        LockRequest { key: RequestKey::Detached(nonce), first_outstanding: 0, command }
    };
    let of = |session, seq, command| {
        let key = RequestKey::Session { session: SessionId(session), seq };
        LockRequest { key, first_outstanding: 0, command }
    };
    let acquire = |locks: &[&str], mode, owner, policy| {
        let wants = locks.iter().map(|lock| LockSpec { lock: name(lock), mode }).collect();
        let plain = Acquire::new(wants, Requester::Owner { owner: name(owner), age: 0 });
        Lock::from(Acquire { wait_ms: 5_000, policy, max_hold_ms: 9_000, ..plain })
    };
    let x = name("x");
    let token = Token(1);
    let permits = Mode::Permits { take: 1, of: 2 };
    let release = Lock::Release { lock: x.clone(), token: Some(token), owner: None, all: true };
    let convert = Lock::Convert { lock: x.clone(), token, to: Mode::Shared, wait_ms: 1_000 };
    let force = Lock::ForceRelease { lock: x, token, actor: name("a"), reason: "r".to_owned() };
    let entries = [
        (0, vec![opened(1, false), opened(2, true)]),
        (5, vec![of(1, 1, acquire(&["x"], Mode::Exclusive, "a", Policy::Detect))]),
        (5, vec![of(2, 1, acquire(&["x", "y"], Mode::Shared, "b", Policy::WoundWait))]),
        (5, vec![of(1, 2, acquire(&["z"], permits, "c", Policy::WaitDie)), of(1, 3, convert)]),
        (900, vec![of(1, 4, force), of(1, 5, release)]),
        (9_000, vec![of(2, 2, Lock::Cancel { target: RequestKey::Detached(1) })]),
        (5, vec![of(1, 9, Lock::Acknowledge { awaited: vec![2, 4] })]),
        (5, vec![of(1, 10, Lock::RaiseToken { to: Token(90) })]),
    ];
    entries.iter().flat_map(bytes).collect()
}

/// Returns queue log entries that leave jobs in every state.
fn queue_entries() -> Vec<u8> {
    let job = |id| NewJob {
        id: JobId::parse(id).unwrap(),
        payload: vec![1],
        priority: 5,
        delay_ms: 0,
        max_attempts: 2,
        backoff: Backoff::default(),
        ttl_ms: 60_000,
        headers: vec![("h".to_owned(), "v".to_owned())],
        ..NewJob::default()
    };
    let one = |id, token| vec![Receipt { id: JobId::parse(id).unwrap(), token }];
    let error = || "e".to_owned();
    let pop = Queue::Pop { request: 1, max: 4, lease_ms: 10_000, ack: false, consumer: name("w") };
    let limits = Limits { max_jobs: 4, rate_per_s: 1, burst: 3, ..Limits::default() };
    let entries = [
        (0, vec![Queue::push(["a", "b", "c", "d", "e"].map(job).to_vec()), pop]),
        (5, vec![Queue::ack(one("a", 1))]),
        (5, vec![Queue::Nack { receipts: one("b", 2), delay_ms: None, error: error() }]),
        (5, vec![Queue::Reject { receipts: one("c", 3), error: error() }]),
        (
            5,
            vec![
                Queue::Extend { receipts: one("d", 4), lease_ms: 20_000 },
                Queue::Limit { limits },
            ],
        ),
        (5, vec![Queue::Redrive { ids: Vec::new(), max: 1 }, Queue::GiveBack { request: 1 }]),
        (70_000, vec![Queue::Pause { reason: error() }, Queue::Resume]),
    ];
    let request = |command| dsync_core::queue::Request { queue: name("q"), command };
    entries
        .into_iter()
        .map(|(after, commands)| (after, commands.into_iter().map(request).collect::<Vec<_>>()))
        .flat_map(|entry: (u32, _)| bytes(&entry))
        .collect()
}

/// Returns cache log entries that open the store and write.
fn cache_entries() -> Vec<u8> {
    let write = |key, number: u64, action| {
        let writes = vec![Write::Change(
            name(key).into(),
            Op { request: number.into(), action },
            Seen::default(),
        )];
        let requests = vec![Request { age_ms: 0, late: None, reply_bytes: 0, writes }];
        let sender = SenderId { node: 1, incarnation: 1 };
        Task::Write(WriteBatch { sender, number, received_ms: 0, requests })
    };
    let value = Value { bytes: vec![b'7'].into(), tags: vec![name("t")].into() };
    let set = Action::Set { value, condition: Condition::Absent, ttl_ms: Some(1_000) };
    let entries = [
        (0, vec![Task::Log(Cache::Open)]),
        (5, vec![write("a", 1, set), write("a", 2, Action::Increment { by: -1 })]),
        (5, vec![write("b", 3, Action::Increment { by: i64::MAX })]),
        (5, vec![Task::Evict(vec![(name("a").into(), 2)])]),
        (2_000, vec![write("b", 4, Action::Delete { condition: Condition::Present })]),
    ];
    // Effects apply only to the state that they were computed for, so the positions and the limit
    // are those of the fuzz target.
    let mut machine = BackingMachine::new();
    let mut seed = Vec::new();
    for (after_ms, tasks) in entries {
        let now_ms = machine.now_ms() + after_ms;
        let input = Input { term: 1, now_ms, limit: 1 << 16, ..Input::default() };
        let mut proposal = execute(Source::Held(&machine), input, &tasks, Pace::Slow).unwrap();
        let entry = proposal.entries.pop().unwrap();
        machine.apply(LogPosition { index: machine.index() + 1, term: 1, t_ms: now_ms }, &entry);
        seed.extend(bytes(&(after_ms, entry.commands)));
    }
    seed
}

fn storage_seeds() -> Vec<Seed> {
    let id = |index| LogId { term: 1, index };
    let member = Member { node: "n".to_owned(), address: "a:1".to_owned() };
    let configs = vec![BTreeSet::from([2])];
    let members = Membership { configs, nodes: BTreeMap::from([(2, member)]) };
    let vote = Vote { term: 1, node: Some(2), committed: true };
    let normal = Payload::Normal { t_ms: 4, nonce: 5, data: Bytes::from_static(b"d") };
    let payloads = [Payload::Membership(members.clone()), Payload::Blank, normal];
    let entries: Vec<Entry> =
        (0..).zip(payloads).map(|(index, payload)| Entry { id: id(index), payload }).collect();
    let step = |what, payload: Vec<u8>| {
        [&[what, u8::try_from(payload.len()).unwrap()], &payload[..]].concat()
    };
    let nothing = None::<LogId>;
    let whole = [
        step(1, bytes(&(1_u64, None::<Vote>, nothing, nothing, nothing))),
        step(3, bytes(&vote)),
        step(10, bytes(&entries)),
        step(6, bytes(&Some(id(1)))),
        step(12, bytes(&Some(id(1)))),
        step(5, bytes(&id(0))),
        step(0, Vec::new()),
        step(1, bytes(&(2_u64, Some(vote), Some(id(1)), Some(id(0)), Some(id(1))))),
        step(2, bytes(&entries[2..].to_vec())),
    ];
    let torn = [whole.concat(), step(7, vec![9, 0, 0, 0, 1])].concat();
    let state = [&[0][..], &bytes(&(Some(id(9)), Some(id(0)), members)), b"state"].concat();
    vec![
        ("log_segments", "whole".to_owned(), whole.concat()),
        ("log_segments", "torn".to_owned(), torn),
        ("snapshots", "whole".to_owned(), state),
        ("snapshots", "other".to_owned(), b"\x01DSYNCSNP\x01\x05\0\0\0".to_vec()),
    ]
}
