//! Sends the same random commands on collections and bits to Redis and to a node, and checks that
//! the replies match.

use std::collections::BTreeMap;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::{Resp, frame};
use dsync_harness::process::{Redis, RedisPlan};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::connect;

/// Templates of commands that are also sent with a missing, repeated or wrong argument. `argument`
/// replaces the placeholders, which are in lower case. A word that ends with `?` is optional.
const MUTABLE: &str = "\
    HSET hash m v|HSET hash m v m v m v|HMSET hash m v m v|HSETNX hash m v|HGET hash m|\
    HMGET hash m m|HDEL hash m m?|HEXISTS hash m|HSTRLEN hash m|HLEN hash|HGETALL hash|HKEYS hash|\
    HVALS hash|HINCRBY hash m v|HSCAN hash 0|HSCAN hash 0 MATCH glob COUNT n|\
    SADD set m|SADD set m m m m|SADD set m m m|SREM set m m?|SMOVE set set m|SCARD set|\
    SISMEMBER set m|SMISMEMBER set m m|SMEMBERS set|SINTER set set? set?|SUNION set set? set?|\
    SDIFF set set? set?|SINTERSTORE set set set?|SUNIONSTORE set set set? set?|\
    SDIFFSTORE set set set?|SINTERCARD 2 set set|SINTERCARD n set set? LIMIT n|\
    SSCAN set 0|SSCAN set 0 COUNT 100 MATCH glob|\
    ZADD zset f m f m f m|ZADD zset f m f m|ZADD zset flag flag? f m|ZADD zset flag f m f m|\
    ZINCRBY zset f m|ZREM zset m m?|ZCARD zset|ZSCORE zset m|ZMSCORE zset m m|ZRANK zset m|\
    ZREVRANK zset m|ZCOUNT zset bound bound|ZPOPMIN zset n?|ZPOPMAX zset n?|\
    ZMPOP 2 zset zset extreme|ZMPOP n zset extreme COUNT n|ZMPOP 1 zset extreme COUNT n|\
    ZRANGE zset i i REV? WITHSCORES?|ZRANGE zset i i LIMIT i i|ZREVRANGE zset i i WITHSCORES?|\
    ZRANGE zset bound bound BYSCORE REV? WITHSCORES?|ZRANGE zset bound bound BYSCORE REV? LIMIT i i|\
    ZRANGEBYSCORE zset bound bound WITHSCORES?|ZRANGEBYSCORE zset -inf bound LIMIT i i|\
    ZREVRANGEBYSCORE zset bound bound|ZREVRANGEBYSCORE zset +inf bound WITHSCORES LIMIT i i|\
    ZRANGESTORE zset zset i i REV?|ZRANGESTORE zset zset bound bound BYSCORE REV? LIMIT i i|\
    ZREMRANGEBYRANK zset i i|ZREMRANGEBYSCORE zset bound bound|ZSCAN zset 0 MATCH glob|\
    ZUNION 2 zset source WITHSCORES?|ZUNION 2 zset source WEIGHTS f f AGGREGATE sum WITHSCORES|\
    ZINTER 2 zset source WITHSCORES?|ZINTER 2 source zset AGGREGATE sum WEIGHTS f f WITHSCORES|\
    ZDIFF 2 source source WITHSCORES?|ZDIFF n zset zset? WITHSCORES|ZINTERCARD n zset source?|\
    ZINTERCARD 2 zset source LIMIT n|ZUNIONSTORE zset 2 source source WEIGHTS f f|\
    ZINTERSTORE zset 2 source source AGGREGATE sum|ZDIFFSTORE zset n source source?|\
    LPUSH list m m? m?|RPUSH list m m m m?|RPUSH list n n n|LPUSHX list m m?|RPUSHX list m|\
    LPOP list n?|RPOP list n?|LLEN list|LINDEX list i|LSET list i m|LRANGE list i i|LTRIM list i i|\
    LINSERT list side m m|LREM list i m|LPOS list m|LPOS list m RANK i|LPOS list m COUNT n|\
    LPOS list m RANK i COUNT n MAXLEN n|LMOVE list list end end|RPOPLPUSH list list|\
    LMPOP 2 list list end|LMPOP n list end COUNT n|LMPOP 1 list end COUNT n|\
    BLPOP list list? timeout|BRPOP list list? timeout|BLMOVE list list end end timeout|\
    BRPOPLPUSH list list timeout|BLMPOP timeout 2 list list end COUNT n|\
    BZPOPMIN zset zset? timeout|BZPOPMAX zset timeout|BZMPOP timeout n zset extreme|\
    SET text v|APPEND text m|GET text|STRLEN text|GETRANGE text i i|GETSET text v|GETDEL text|\
    SET text v GET|SETNX text v|MGET text key|INCR text|GETEX text PERSIST?|\
    LCS text text LEN? IDX?|LCS text text IDX MINMATCHLEN n WITHMATCHLEN?|\
    SETBIT text offset bit|GETBIT text offset|BITCOUNT text|BITCOUNT text i i unit?|\
    BITPOS text bit i?|BITPOS text bit i i unit?|BITOP operator text text text?|\
    BITFIELD text GET type field|BITFIELD_RO text GET type field GET type field|\
    BITFIELD text OVERFLOW overflow SET type field v GET type field|\
    BITFIELD text INCRBY type field v OVERFLOW overflow INCRBY type field v|\
    SORT list DESC?|SORT source DESC? LIMIT i i|SORT_RO list GET pattern STORE? list?|\
    RENAME key key|RENAMENX key key|COPY key key REPLACE?|COPY key key DB db REPLACE?|MOVE key db|\
    DEL key key|UNLINK key|EXISTS key key|TYPE key|PERSIST key|KEYS glob|DBSIZE";

/// Templates that are sent as they are, because a changed argument would make the reply depend on
/// chance, the time, the locale, Redis' 80-bit floats, or the order of members with unequal scores.
const FIXED: &str = "\
    SPOP set all|SRANDMEMBER set sample?|HRANDFIELD hash sample?|HRANDFIELD hash sample WITHVALUES|\
    ZRANDMEMBER zset sample?|ZRANDMEMBER zset sample WITHSCORES|HINCRBYFLOAT hash FLOAT step|\
    ZADD LEX 0 word 0 word 0 word|ZRANGEBYLEX LEX edge edge|ZREVRANGEBYLEX LEX edge edge LIMIT i i|\
    ZRANGE LEX edge edge BYLEX REV? WITHSCORES?|ZLEXCOUNT LEX edge edge|ZREMRANGEBYLEX LEX edge edge|\
    ZRANGESTORE zset LEX edge edge BYLEX LIMIT i i|SORT LEX ALPHA DESC? LIMIT i i|\
    SORT key ALPHA DESC? STORE list|SORT LEX BY NOSORT DESC? LIMIT i i GET pattern|\
    SORT source BY NOSORT DESC? LIMIT i i STORE list|MSET W1 n W2 n Wa n|HSET H1 F n|\
    SORT_RO list BY pattern DESC?|SORT source BY pattern GET pattern GET # STORE list|\
    PEXPIREAT key 5000000000000|PEXPIRETIME key|SELECT db|SELECT 0|SELECT 0";

/// Commands that read everything, so that a wrong change is noticed at once.
const STATE: &str = "HGETALL h1|HGETALL h2|SMEMBERS s1|SMEMBERS s2|ZRANGE z1 0 -1 WITHSCORES|\
    ZRANGE z2 0 -1 WITHSCORES|LRANGE l1 0 -1|LRANGE l2 0 -1|GET t1|GET t2";

const UNORDERED: [&str; 8] =
    ["SMEMBERS", "SINTER", "SUNION", "SDIFF", "SSCAN", "ZSCAN", "SPOP", "KEYS"];
const RANDOM: [&str; 3] = ["SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"];
const BLOCKING: [&str; 8] =
    ["BLPOP", "BRPOP", "BLMOVE", "BRPOPLPUSH", "BLMPOP", "BZPOPMIN", "BZPOPMAX", "BZMPOP"];

type Words = Vec<&'static str>;

fn pick(rng: &mut StdRng, choices: &'static str, separator: char) -> &'static str {
    choices.split(separator).collect::<Vec<_>>().choose(rng).unwrap()
}

fn argument(rng: &mut StdRng, placeholder: &'static str) -> &'static str {
    let is_key = ["hash", "set", "zset", "list", "text", "source"].contains(&placeholder);
    let choices = match if is_key && rng.random_ratio(1, 12) { "key" } else { placeholder } {
        "key" => "h1 h2 s1 s2 z1 z2 l1 l2 t1 t2 missing",
        "hash" => "h1 h2",
        "set" => "s1 s2",
        "zset" => "z1 z2",
        "list" => "l1 l2",
        "text" => "t1 t2",
        "source" => "z1 z2 s1",
        "m" => "1 2 2 10 -3 a a b ab  ü\r\n",
        "word" => "1 a b ab c",
        "v" => "1 -7 100 255 9223372036854775807 -9223372036854775808 01  text textile",
        "n" => "0 1 1 2 2 3 10 -1",
        "i" => "0 0 1 2 3 9 100 -1 -1 -2 -3 -100 9223372036854775807 -9223372036854775807",
        "f" => "0 1 1 2 3 -1 -0 0.1 2.5 1e20 1e-7 .5 inf -inf +Infinity nan 1e400 1e-400",
        "step" => "1 0.25 -1.5 1e2 inf x",
        "bound" => "-inf -inf +inf +inf (inf 0 (0 1 (1 2 (2.5 3 1e400 nan ( ",
        "edge" => "- - + + [a (a [ab (b [c [ ( a",
        "flag" => "NX XX GT LT CH ch INCR",
        "sum" => "SUM MIN max",
        "extreme" => "MIN max",
        "end" => "LEFT right",
        "side" => "BEFORE after",
        "timeout" => "0 0 1 0.5 -1 x",
        "all" => "0 100 100 -1 x",
        "sample" => "0 1 2 100 -1 -5 x 9223372036854775807 -9223372036854775808",
        "glob" => "* a* ? [0-9]* *1",
        "pattern" => "W* W* H*->F h*->a t* *->",
        "offset" => "0 1 7 8 13 100 -1 4294967296",
        "field" => "0 1 7 13 #0 #1 #3 -1",
        "bit" => "0 0 1 1 2",
        "unit" => "BIT byte",
        "operator" => "AND OR xor NOT",
        "type" => "u1 i1 u4 i5 u8 i8 i16 u63 i64 u64 i0 I8",
        "overflow" => "WRAP SAT fail",
        "db" => "0 1 1 16 -1 4294967296",
        "junk" => "x  0 -1 1.5 +1 NX COUNT LIMIT WITHSCORES REV",
        _ => placeholder,
    };
    pick(rng, choices, ' ')
}

fn random_command(rng: &mut StdRng) -> Words {
    let is_fixed = rng.random_ratio(1, 7);
    let mut words = Words::new();
    for word in pick(rng, if is_fixed { FIXED } else { MUTABLE }, '|').split(' ') {
        if !word.ends_with('?') || rng.random() {
            words.push(argument(rng, word.trim_end_matches('?')));
        }
    }
    if !is_fixed && words.len() > 1 && rng.random_ratio(1, 6) {
        let at = rng.random_range(1..words.len());
        match rng.random_range(0..4) {
            0 => drop(words.remove(at)),
            1 => words.insert(at, words[at]),
            2 => words[at] = argument(rng, "junk"),
            _ => words.push(argument(rng, "junk")),
        }
    }
    words
}

fn random_pipeline(rng: &mut StdRng) -> Vec<Words> {
    let mut commands = Vec::new();
    for _ in 0..40 {
        let command = random_command(rng);
        if command[0].starts_with("SORT") {
            // The SORT of Redis 7.0 fails if an earlier command has left `ERANGE` in `errno`.
            // Parsing a cursor clears it.
            commands.push(vec!["HSCAN", "none", "0"]);
        }
        // Nothing blocks in a transaction.
        if BLOCKING.contains(&command[0]) {
            commands.extend([vec!["MULTI"], command, vec!["EXEC"]]);
        } else {
            commands.push(command);
        }
    }
    commands.extend(STATE.split('|').map(|command| command.split(' ').collect()));
    commands
}

/// Removes what may differ: how a fraction is written, the order of a set, and random choices.
fn normalize(command: &str, reply: &str) -> String {
    let is_length = |word: &&str| word.starts_with('$') && *word != "$-1";
    let by_value = |word: &str| {
        let (kind, text) = word.split_at(usize::from(word.starts_with(',')));
        let number = text.parse::<f64>().ok().filter(|_| text.contains(['.', 'e']) || text == "-0");
        // Adding zero turns -0 into 0.
        number.map_or_else(|| word.to_owned(), |number| format!("{kind}{}", number + 0.0))
    };
    let mut words: Vec<_> = reply.split(' ').filter(|it| !is_length(it)).map(by_value).collect();
    if reply.starts_with(['*', '~']) && UNORDERED.contains(&command) {
        words.sort_unstable();
    } else if !reply.starts_with(['-', '_']) && reply != "$-1" && RANDOM.contains(&command) {
        words.retain(|word| word.starts_with('*'));
    }
    words.join(" ")
}

async fn replies(server: &mut Resp, commands: &[Words]) -> Vec<String> {
    server.send(&commands.iter().flat_map(frame).collect::<Vec<u8>>()).await;
    let mut all = Vec::new();
    for command in commands {
        all.push(normalize(command[0], &server.reply().await));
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
    let mut differences = BTreeMap::new();
    for _ in 0..25 {
        // Renames mix up the types, until most commands would fail.
        let mut commands = vec![vec!["FLUSHALL"]];
        commands.extend((0..8).flat_map(|_| random_pipeline(&mut rng)));
        let (got, wanted) =
            tokio::join!(replies(&mut ours, &commands), replies(&mut theirs, &commands));
        // Later differences may only follow from the first.
        if let Some(at) = (0..commands.len()).find(|at| got[*at] != wanted[*at]) {
            let before: Vec<_> = (at.saturating_sub(50)..at)
                .map(|at| format!("    {:?}: {}\n", commands[at].join(" "), wanted[at]))
                .collect();
            let report = format!(
                "{}{:?}: got {}, but Redis has {}\n",
                before.concat(),
                commands[at].join(" "),
                got[at],
                wanted[at]
            );
            differences.insert(commands[at][0], report);
        }
    }
    assert!(differences.is_empty(), "{}", differences.into_values().collect::<String>());
}

#[tokio::test]
async fn random_commands_on_collections_match_real_redis_with_resp2() {
    assert_replies_match_redis(0, "HELLO 2").await;
}

#[tokio::test]
async fn random_commands_on_collections_match_real_redis_with_resp3() {
    assert_replies_match_redis(1, "HELLO 3").await;
}
