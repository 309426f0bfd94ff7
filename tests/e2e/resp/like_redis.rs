//! Sends the same random commands to Redis and to a node, and checks that the replies match.

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::{Resp, frame};
use dsync_harness::process::{Redis, RedisPlan};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::connect;

/// Command templates. Each lowercase letter is a placeholder that `random_argument` replaces.
const COMMANDS: &str = "GET k|GET k|SET k v|SET k v|SET k v o|SET k v o o|SET k v o EX t|\
    SET k v PX m o|SET k v EXAT a|SET k v o EX t o|SETEX k t v|PSETEX k m v|SETNX k v|GETSET k v|\
    GETDEL k|GETEX k|GETEX k PERSIST|GETEX k EX 7000|GETEX k o|MGET k k k|MSET k v k v|MSETNX k v|\
    MSETNX k v k v|MSETNX k v k v k v|\
    DEL k|UNLINK k k|EXISTS k k k|TOUCH k|INCR k|DECR k|INCRBY k v|DECRBY k v|APPEND k v|STRLEN k|\
    GETRANGE k n n|SETRANGE k n v|EXPIRE k t|EXPIRE k t c|EXPIRE k t c c|PEXPIRE k m|EXPIREAT k a|\
    PERSIST k|TTL k|TYPE k|KEYS p|DBSIZE|SELECT d|INCRBYFLOAT float f|GET|PING|ECHO v|FOO bar";
const IF_OWNED: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call(";

type Words = Vec<Vec<u8>>;

fn random_argument(rng: &mut StdRng, kind: &str) -> Vec<u8> {
    // Use multiples of 1 000 seconds, so that the test's own duration does not affect the replies.
    let seconds = rng.random_range(1..1_000_000_i64) * 1_000;
    let time = |positive: i64| [positive, positive, positive, 0, -5].map(|it| it.to_string());
    let choices: &[&[u8]] = match kind {
        "k" => &[b"a", b"a", b"b", b"~1:a", b"\xff\n", b"", "ü*".as_bytes()],
        "v" => &[b"1", b"-7", b"9223372036854775807", b"01", b"", b"text", b"\0\r\n"],
        "o" => &[b"NX", b"xx", b"GET", b"KEEPTTL", b"PX"],
        "c" => &[b"NX", b"XX", b"gt", b"LT"],
        "n" => &[b"0", b"1", b"3", b"9", b"-1", b"-2", b"x"],
        "p" => &[b"*", b"?", b"[^a]*", b"~*", b"\xff*", b"\xc3*", b"*\\*", b"[b-a]", b"a**"],
        "d" => &[b"0", b"0", b"1", b"16"],
        "f" => &[b"0.125", b"0.25", b"-1.5", b"3", b"1e2", b"x"],
        "t" => return time(seconds).choose(rng).unwrap().clone().into(),
        "m" => return time(seconds * 1_000).choose(rng).unwrap().clone().into(),
        "a" => return time(5_000_000_000 + seconds).choose(rng).unwrap().clone().into(),
        _ => return kind.into(),
    };
    choices.choose(rng).unwrap().to_vec()
}

fn random_command(rng: &mut StdRng) -> Words {
    if rng.random_ratio(1, 12) {
        let call = ["'del',KEYS[1]", "'EXPIRE', KEYS[1], ARGV[2]", "\"persist\", KEYS[1]"];
        let script = format!("{IF_OWNED}{}) else return 0 end -- x", call.choose(rng).unwrap());
        return ["EVAL", &script, "1", "k", "v", "t"].map(|kind| random_argument(rng, kind)).into();
    }
    let all: Vec<&str> = COMMANDS.split('|').collect();
    all.choose(rng).unwrap().split(' ').map(|kind| random_argument(rng, kind)).collect()
}

/// Normalizes a reply for comparison: sorts keys, and rounds TTLs to the nearest thousand seconds.
fn normalize_reply(command: &Words, reply: String) -> String {
    match (&command[0][..], reply.trim_start_matches(':').parse::<i64>()) {
        (b"TTL", Ok(ttl @ 1..)) if ttl < 1_000_000_000 => ((ttl + 500) / 1_000).to_string(),
        (b"TTL", Ok(1..)) => "at a moment".to_owned(),
        (b"KEYS", _) => {
            let mut words: Vec<&str> = reply.split(' ').collect();
            words.sort_unstable();
            words.join(" ")
        }
        _ => reply,
    }
}

/// Generates a random pipeline, which is sometimes a transaction. The commands between its `WATCH`
/// and `MULTI` may change the watched keys.
fn random_pipeline(rng: &mut StdRng) -> Vec<Words> {
    let mut commands: Vec<Words> =
        (0..rng.random_range(1..6)).map(|_| random_command(rng)).collect();
    if rng.random_ratio(1, 3) {
        commands.retain(|command| ![&b"TTL"[..], b"KEYS"].contains(&&command[0][..]));
        commands.insert(0, vec![b"MULTI".to_vec()]);
        commands.push(vec![b"EXEC".to_vec()]);
        if rng.random_ratio(1, 2) {
            let watch = ["WATCH", "k", "k", "k"].into_iter().take(rng.random_range(2..=4));
            let mut before = vec![watch.map(|kind| random_argument(rng, kind)).collect()];
            before.extend((0..rng.random_range(0..3)).map(|_| random_command(rng)));
            commands.splice(..0, before);
        }
    }
    commands
}

async fn normalized_replies(server: &mut Resp, commands: &[Words]) -> Vec<String> {
    server.send(&commands.iter().flat_map(frame).collect::<Vec<u8>>()).await;
    let mut all = Vec::new();
    for command in commands {
        all.push(normalize_reply(command, server.reply().await));
    }
    all
}

async fn assert_replies_match_redis(seed: u64, hello: &str) {
    let (nodes, redis) = tokio::join!(Nodes::start(false, ""), Redis::start(RedisPlan::default()));
    let mut theirs = Resp::open(&format!("127.0.0.1:{}", redis.port())).await;
    let mut ours = connect(&nodes, 0).await;
    theirs.ask(hello).await;
    ours.ask(hello).await;
    let mut rng = StdRng::seed_from_u64(seed);
    let mut history = Vec::new();
    for _ in 0..800 {
        let commands = random_pipeline(&mut rng);
        history.extend(commands.iter().map(|words| words.join(&b' ').escape_ascii().to_string()));
        let (got, wanted) = tokio::join!(
            normalized_replies(&mut ours, &commands),
            normalized_replies(&mut theirs, &commands)
        );
        let last = &history[history.len().saturating_sub(25)..];
        assert_eq!(got, wanted, "after {last:#?}");
    }
}

#[tokio::test]
async fn random_commands_match_real_redis_with_resp2() {
    assert_replies_match_redis(0, "HELLO 2").await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn random_commands_match_real_redis_with_resp3() {
        assert_replies_match_redis(1, "HELLO 3").await;
    }
}
