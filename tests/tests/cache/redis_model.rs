//! Differential test: the cache's Redis scripts and its state machine must give the same replies to
//! random requests.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::time::Duration;

use dsync_core::cache::command::{
    Command, CommandResult, HeartbeatRequest, Query, QueryResult, Selector, StoreReply,
    StoreRequest, WritePayload, Writer,
};
use dsync_core::cache::op::{Action, Bytes, Condition, Op, Outcome, Value, normalize_tags};
use dsync_core::cache::redis::COMMANDS;
use dsync_core::cache::view::{Member, View};
use dsync_tests::cache::{Differential, Random};
use dsync_tests::process::{Redis, RedisPlan};

/// Default number of histories. `DSYNC_CACHE_SEEDS` overrides it.
const SEEDS: u64 = 150;
/// Number of requests in each history.
const ASKED: usize = 400;

/// How often each kind of reply occurred.
type OutcomeCounts = BTreeMap<String, u64>;

fn run_history(
    seed: u64,
    both: &mut Differential,
    result: &mut OutcomeCounts,
) -> Result<(), String> {
    both.reset_stores();
    // Every other history also uses the commands that formats 3 and 4 add.
    let is_later = seed % 2 == 1;
    let mut random = Random::new(seed);
    let mut reply: Vec<String> = Vec::new();
    // Sometimes skip the takeover, to also cover a store in which no epoch is serving yet.
    for epoch in [0, 1] {
        if !random.chance(80) {
            continue;
        }
        let view = View { epoch: epoch + 1, ..View::default() };
        both.send_to_both(&StoreRequest::Do(Command::Replace { epoch, view }))?;
        both.send_to_both(&StoreRequest::Do(Command::TakeOver { epoch: epoch + 1, skip: 0 }))?;
    }
    for asked in 0..ASKED {
        let req = if is_later && random.chance(12) {
            random.format4_request(both.now(), dsd::telemetry::wall_ms(), |key| both.version(key))
        } else if is_later && random.chance(60) {
            random.format3_request(both.now(), |key| both.version(key))
        } else {
            random.next_request(both.now(), |key| both.version(key))
        };
        reply.push(format!("{req:?}"));
        let answer = both.send_to_both(&req).map_err(|why| {
            let from = reply.len().saturating_sub(12);
            let last = reply.get(from..).unwrap_or_default().join("\n");
            format!("seed {seed}, question {asked}:\n{last}\n{why}")
        })?;
        random.record_reply(&req, &answer);
        count_outcome(&req, &answer, result);
        if asked % 40 == 19 {
            compare_batched_requests(both, &mut random, is_later)
                .map_err(|why| format!("seed {seed}: {why}"))?;
        }
        if asked % 20 == 19 {
            let all = Query::Keys { of: Selector::Prefix(String::new()), after: None, limit: 100 };
            both.send_to_both(&StoreRequest::Look(all))?;
            both.send_to_both(&StoreRequest::Look(Query::Get(random.key())))?;
        }
    }
    if is_later { check_usage_returns_to_zero(both) } else { Ok(()) }
}

/// Sends a batch of writes that repeats a few keys many times, and then a batch of reads.
fn compare_batched_requests(
    both: &mut Differential,
    random: &mut Random,
    is_later: bool,
) -> Result<(), String> {
    let draw = |at: usize| {
        let version = |key: &_| both.version(key);
        if is_later && at % 2 == 1 {
            random.format3_request(both.now(), version)
        } else {
            random.next_request(both.now(), version)
        }
    };
    let is_write = |it: &StoreRequest| matches!(it, StoreRequest::Do(Command::Write { .. }));
    let writes: Vec<_> = (0..).map(draw).filter(is_write).take(16).collect();
    both.send_batch_to_both(&writes)?;
    both.send_batch_to_both(&[(); 4].map(|()| StoreRequest::Look(Query::Get(random.key()))))?;
    if is_later {
        both.send_to_both(&StoreRequest::Look(Query::Sample(vec![(0, 9)])))?;
    }
    Ok(())
}

/// Deletes all keys and marks, and checks that the usage that Redis accounts for is then zero.
fn check_usage_returns_to_zero(both: &mut Differential) -> Result<(), String> {
    let mut random = Random::new(0);
    let serving = both.now().serving;
    for id in [u64::MAX - 1, u64::MAX] {
        both.send_to_both(&StoreRequest::Do(Command::EndRemoval(id)))?;
    }
    for id in (0..100).filter(|_| serving > 0) {
        let key = random.key();
        let action = Action::Delete { condition: Condition::Always };
        let by = Writer::Home(serving);
        let write = WritePayload::Apply(Op { request: id, action });
        both.send_to_both(&StoreRequest::Do(Command::Write {
            key: key.clone(),
            by,
            id: !id,
            write,
        }))?;
        both.send_to_both(&StoreRequest::Do(Command::ClearFence(key)))?;
    }
    let reply = both.redis(&StoreRequest::Look(Query::Usage))?;
    let is_empty = matches!(reply, StoreReply::Found(QueryResult::Usage(usage))
        if (usage.counted_bytes, usage.pinned_bytes, usage.evictable) == (0, 0, 0));
    if is_empty { Ok(()) } else { Err(format!("nothing is left, and Redis says {reply:?}")) }
}

fn count_outcome(req: &StoreRequest, reply: &StoreReply, result: &mut OutcomeCounts) {
    let kind = match (req, reply) {
        (
            StoreRequest::Do(Command::Write { write: WritePayload::Put { .. }, .. }),
            StoreReply::Done(done),
        ) => {
            format!("put {}", matches!(done, CommandResult::Written { .. }))
        }
        (StoreRequest::Do(command), StoreReply::Done(CommandResult::Is(is))) => {
            let name = format!("{command:?}");
            format!("{} {is}", name.split(' ').next().unwrap_or_default())
        }
        (_, StoreReply::Done(CommandResult::Written { outcome: Some(outcome), ttl_ms, .. })) => {
            let name = format!("{outcome:?}");
            let ttl = if ttl_ms.is_some() { " ttl" } else { "" };
            format!("{}{ttl}", name.split('(').next().unwrap_or_default())
        }
        (_, StoreReply::Done(CommandResult::Fenced)) => "fenced".to_owned(),
        (_, StoreReply::Found(QueryResult::Keys { more, .. })) => format!("keys {more}"),
        (_, StoreReply::Found(QueryResult::Item { item, .. })) => {
            format!("item {}", item.value.is_some())
        }
        (_, StoreReply::Found(QueryResult::Size(_))) => "size".to_owned(),
        (_, StoreReply::Seen(_)) => "seen".to_owned(),
        (_, StoreReply::Done(CommandResult::Evicted(1..))) => "evicted".to_owned(),
        (_, StoreReply::Done(CommandResult::Claimed(_))) => "claimed".to_owned(),
        (
            _,
            StoreReply::Done(_)
            | StoreReply::Found(_)
            | StoreReply::Reported(_)
            | StoreReply::Executed(..),
        ) => "other".to_owned(),
    };
    *result.entry(kind).or_default() += 1;
}

/// Kinds of reply that the histories must produce. Otherwise the comparison would prove little.
const KINDS: [&str; 33] = [
    "evicted",
    "claimed",
    "Claim false",
    "RenewLoad true",
    "RenewLoad false",
    "StaleFence",
    "StaleFence ttl",
    "Superseded",
    "put true",
    "put false",
    "Fence true",
    "Fence false",
    "Replace true",
    "Replace false",
    "TakeOver true",
    "TakeOver false",
    "Set",
    "Set ttl",
    "Deleted",
    "Number",
    "Number ttl",
    "Unmet",
    "Unmet ttl",
    "NotANumber",
    "NotANumber ttl",
    "Overflow",
    "fenced",
    "keys true",
    "keys false",
    "item true",
    "item false",
    "size",
    "seen",
];

fn seeds() -> u64 {
    std::env::var("DSYNC_CACHE_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(SEEDS)
}

#[tokio::test]
async fn scripts_and_state_machine_agree_on_random_requests() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut both = Differential::new(&server);
    let mut result = OutcomeCounts::new();
    for seed in 0..seeds() {
        if let Err(why) = run_history(seed, &mut both, &mut result) {
            panic!("{why}");
        }
    }
    println!("{result:#?}");
    for kind in KINDS {
        let often = result.get(kind).copied().unwrap_or(0);
        assert!(often >= 10, "{kind}: {often} times in {result:#?}");
    }
}

/// Deliberate bugs to inject into the script: a description, the original text, and its
/// replacement.
const FAULTS: [(&str, &str, &str); 23] = [
    ("a smaller token passes", "and edit.fence < mark.fence", "and false"),
    ("a change ends no load", "elseif edit.kind ~= 'T' then", "elseif false then"),
    ("an invalidation ends no load", "if is_invalidated(edit.number, key, edit.tags)", "if false"),
    ("a renewal makes a lock evictable", "(is_taken or is_renewed)", "is_taken"),
    ("a lock is evicted", "and bytes and not is_lock then", "and bytes then"),
    ("an old value stays counted", "if bytes then account(-bytes, was_lock) end", ""),
    ("a repetition is done again", "if last == id or ", "if "),
    (
        "a repeated delete is not known",
        "call('SET', base .. 'g:' .. key, id .. 'D1', 'PX', GONE_MS)",
        "",
    ),
    ("a mark of the same call is not seen", "    has_marks = true\n", ""),
    (
        "a key of the same call stays listed",
        "  if #keys == 0 then return end\n  flush()",
        "if #keys == 0 then return end",
    ),
    ("merged changes have one version", " + (skip or 0)", ""),
    (
        "a condition that does not hold hides the change before it",
        "if not holds(edit.condition) then return",
        "if not holds(edit.condition) then if present then call('HSET', record, 'i', id, 'o', 'S') end return",
    ),
    ("fences are ignored", "return tonumber(generation) >= ", "return true or "),
    ("epochs are ignored", "if known().serving ~= epoch then", "if false then"),
    ("a fence goes back", "if tonumber(ARGV[4]) + 1 > first then", "if true then"),
    ("a fence passes nothing over", "pass_over(ARGV[5])", ""),
    ("a new epoch passes nothing over", "    pass_over(ARGV[3])", ""),
    ("fences are cleared again", "if tonumber(ARGV[2]) > serving then", "if true then"),
    ("fences outlive their epoch", "call('DEL', base .. 'f')", ""),
    ("a stale view is taken", "if epoch ~= ARGV[2] or ", "if "),
    ("a key has versions of its own", "set_version(next_version())", ""),
    ("sums are doubles", "'N' .. call('HGET', record, 'v')", "'N' .. integer(done)"),
    ("old tags stay", "if new.tags ~= tags then", "if false then"),
];

/// Verifies that the differential test detects each injected bug.
#[tokio::test]
async fn injected_script_bugs_are_detected() {
    let server = Redis::start(RedisPlan::default()).await;
    for (fault, line, instead) in FAULTS {
        assert_eq!(COMMANDS.matches(line).count(), 1, "{fault}: the script has no such line");
        let mut both = Differential::with_write_script(&server, &COMMANDS.replace(line, instead));
        let caught = (0..seeds())
            .find(|seed| run_history(*seed, &mut both, &mut OutcomeCounts::new()).is_err());
        println!("{fault}: seen by seed {caught:?}");
        assert!(caught.is_some(), "{fault}: not seen by {} seeds", seeds());
    }
}

fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

fn start_serving(both: &mut Differential) {
    let view = View { epoch: 1, ..View::default() };
    both.send_to_both(&StoreRequest::Do(Command::Replace { epoch: 0, view })).unwrap();
    both.send_to_both(&StoreRequest::Do(Command::TakeOver { epoch: 1, skip: 0 })).unwrap();
}

fn set(key: &str, id: u128, bytes: Vec<u8>, ttl_ms: Option<u64>) -> StoreRequest {
    let tags = normalize_tags(vec![name("t")]);
    let value = Value { bytes: Bytes::from(bytes), tags };
    let action = Action::Set { value, condition: Condition::Always, ttl_ms };
    write(key, id, action)
}

fn write(key: &str, id: u128, action: Action) -> StoreRequest {
    let write = WritePayload::Apply(Op { request: id, action });
    StoreRequest::Do(Command::Write { key: name(key), by: Writer::Home(1), id, write })
}

fn heartbeat_request(node: &str, count: u64, leaves: bool) -> StoreRequest {
    let member = Member {
        node: name(node),
        incarnation: 5,
        address: "a:1".to_owned(),
        lease_ms: 2_000,
        writes_back: false,
    };
    StoreRequest::Live(HeartbeatRequest { member, count, leaves })
}

#[tokio::test]
async fn expired_keys_are_removed_from_all_indexes() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut both = Differential::new(&server);
    start_serving(&mut both);
    for n in 0..40_u8 {
        let ttl = if n % 4 == 0 { None } else { Some(100 + u64::from(n)) };
        both.send_to_both(&set(&format!("k{n:02}"), u128::from(n) + 1, vec![n], ttl)).unwrap();
    }
    both.now_ms += 1_000;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let lists = [Selector::Prefix(String::new()), Selector::Tag(name("t"))];
    for of in lists {
        let all = StoreRequest::Look(Query::Keys { of, after: None, limit: 100 });
        let StoreReply::Found(QueryResult::Keys { keys, more }) = both.send_to_both(&all).unwrap()
        else {
            panic!()
        };
        assert_eq!((keys.len(), more), (10, false));
    }
    both.send_to_both(&StoreRequest::Look(Query::Size)).unwrap();
    // An expired key counts as new, so the request ID of its last write is forgotten.
    let StoreReply::Done(CommandResult::Written { outcome, .. }) =
        both.send_to_both(&write("k01", 2, Action::Increment { by: 3 })).unwrap()
    else {
        panic!()
    };
    assert_eq!(outcome, Some(Outcome::Number(3)));
    both.redis(&heartbeat_request("n", 1, false)).unwrap();
    let mut count = |command: &str, key: &str| -> u64 {
        let mut asked = redis::cmd(command);
        asked.arg(format!("dsync:{{dsync-cache}}:{key}")).query(both.connection()).unwrap()
    };
    assert_eq!((count("ZCARD", "n"), count("ZCARD", "t:t")), (11, 10), "it was swept");
    assert_eq!((count("ZCARD", "x"), count("HLEN", "y")), (0, 0));
}

#[tokio::test]
async fn heartbeats_are_dropped_when_a_node_leaves_or_falls_silent() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut both = Differential::new(&server);
    let mut nodes = |req: &StoreRequest| -> Vec<(String, u64)> {
        let StoreReply::Seen(result) = both.redis(req).unwrap() else { panic!() };
        result.beats.iter().map(|beat| (beat.member.node.to_string(), beat.count)).collect()
    };
    assert_eq!(nodes(&heartbeat_request("a", 1, false)), [("a".to_owned(), 1)]);
    assert_eq!(
        nodes(&heartbeat_request("b", 7, false)),
        [("a".to_owned(), 1), ("b".to_owned(), 7)]
    );
    assert_eq!(nodes(&heartbeat_request("a", 2, true)), [("b".to_owned(), 7)]);
    // Backdate the heartbeat of `b`, which is in no view, by more than a minute.
    let old = redis::cmd("HGET").arg("dsync:{dsync-cache}:beats").arg("b").clone();
    let beat: Vec<u8> = old.query(both.connection()).unwrap();
    let (ms, rest) = beat.split_at(13);
    let ms: u64 = String::from_utf8(ms.to_vec()).unwrap().parse().unwrap();
    let older = [(ms - 61_000).to_string().into_bytes(), rest.to_vec()].concat();
    let mut put = redis::cmd("HSET");
    put.arg("dsync:{dsync-cache}:beats").arg("b").arg(older);
    put.exec(both.connection()).unwrap();
    let StoreReply::Seen(result) = both.redis(&heartbeat_request("c", 1, false)).unwrap() else {
        panic!()
    };
    assert_eq!(result.beats.len(), 1, "{result:?}");
}

#[tokio::test]
async fn a_full_redis_rejects_values_but_accepts_deletes_and_view_changes() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut both = Differential::new(&server);
    start_serving(&mut both);
    both.send_to_both(&set("there", 1, vec![1; 100_000], None)).unwrap();
    let mut full = redis::cmd("CONFIG");
    full.arg("SET").arg("maxmemory").arg("500kb").exec(both.connection()).unwrap();
    let reply = both.redis(&set("more", 2, vec![1; 10], None)).unwrap();
    let StoreReply::Done(CommandResult::Full { used, limit }) = reply else { panic!("{reply:?}") };
    assert!(used > limit && limit == 512_000, "{used} {limit}");
    let reply = both.redis(&write("more", 3, Action::Increment { by: 1 })).unwrap();
    assert!(matches!(reply, StoreReply::Done(CommandResult::Full { .. })), "{reply:?}");
    both.redis(&heartbeat_request("n", 1, false)).unwrap();
    let view = View { epoch: 2, ..View::default() };
    for command in [
        Command::Replace { epoch: 1, view },
        Command::TakeOver { epoch: 2, skip: 0 },
        Command::Fence {
            partition: 1,
            node: name("n"),
            session: dsync_core::cache::item::Session { epoch: 2, generation: 1 },
            skip: 7,
        },
    ] {
        assert_eq!(
            both.redis(&StoreRequest::Do(command)),
            Ok(StoreReply::Done(CommandResult::Is(true)))
        );
    }
    let delete = WritePayload::Apply(Op {
        request: 9,
        action: Action::Delete { condition: Condition::Always },
    });
    let delete = Command::Write { key: name("there"), by: Writer::Home(2), id: 9, write: delete };
    let reply = both.redis(&StoreRequest::Do(delete)).unwrap();
    let StoreReply::Done(CommandResult::Written { outcome, .. }) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!(outcome, Some(Outcome::Deleted(true)));
}
