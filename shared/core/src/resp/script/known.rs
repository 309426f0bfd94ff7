//! Recognises scripts by their [words](super::words).

use xxhash_rust::xxh3::xxh3_64;

use super::{Script, words};
use crate::migrate::cache::ordered::script::{Answer, Counter, Meaning, Operand, Start, Word};
use crate::resp::number::parse_strict_integer;

/// Maximum length of a script, including comments. All known scripts are shorter.
const SCRIPT_MAX: usize = 8 * 1024;

/// The scripts of libraries, keyed by the XXH3 hash of their normalized text.
const OF_LIBRARIES: [(u64, Meaning); 31] = [
    (0xd90a_f8bd_7b52_5ba9, Meaning::IfOwned(Word::Del)), // redis-py, and so django-redis and dogpile: release
    (0x9219_0d51_ba23_64a0, Meaning::IfOwned(Word::Pexpire)), // redis-py 5: reacquire
    (0x7c6c_6e7e_c383_a8a2, Meaning::Extend(false)),      // redis-py 5: extend
    (0xdf4d_a842_7a2c_8318, Meaning::RenewIfPositive),    // redis-py 8: reacquire
    (0x9148_7772_0de6_4288, Meaning::Extend(true)),       // redis-py 8: extend
    (0x17b8_7a10_190d_4a89, Meaning::TimeLeft(false)),    // pottery: locked
    (0x9792_9d96_353a_7b57, Meaning::Increment(true)),    // django-redis: incr
    (0xb2db_ac02_0a02_c423, Meaning::Increment(false)), // django-redis: incr with ignore_key_check
    (0xe0d6_f4f5_9aeb_b28a, Meaning::Swap),             // aiocache: OptimisticLock
    (0x12bc_3825_c800_6f9d, Meaning::Add(Word::Ex)),    // Laravel: add
    (0xe3e1_66be_7d90_175b, Meaning::Add(Word::Px)),    // Laravel: add, in milliseconds
    (0x957a_8103_4259_aa84, Meaning::RenewOrPersist),   // Laravel: refresh
    (0x1e70_469e_aef6_448c, Meaning::RenewOrPersist),   // Laravel: refresh, without an else
    (0x4227_0eb6_f1ce_efc8, Meaning::ReleaseOrMissing), // redsync: Unlock
    (0x9f17_9fed_918b_8eb8, Meaning::RenewOrTake),      // redsync: Extend
    (0x5563_e3e8_2a55_62dd, Meaning::Take),             // node-redlock 5: acquire
    (0xe65e_dae4_e12c_4c73, Meaning::SetAgain),         // node-redlock 5: extend
    (0xdc4e_e96f_159d_9d48, Meaning::IfOwned(Word::Del)), // node-redlock 5: release
    (0xf4ab_cd41_0103_7faa, Meaning::TakeOrReenter),    // bsm/redislock: Obtain
    (0x2a40_0681_3dce_9f0e, Meaning::TimeLeft(true)),   // bsm/redislock: TTL
    (0x07f7_ba18_e020_a2f8, Meaning::StatusIfOwned(Word::Pexpire)), // bsm/redislock: Refresh
    (0xbca1_9a50_d93e_7db6, Meaning::StatusIfOwned(Word::Del)), // bsm/redislock: Release
    (0x81a3_7bed_8ddd_ce63, Meaning::TakeOrReenter),    // bsm/redislock 0.9.4: Obtain
    (0xe83a_de98_f217_db20, Meaning::TimeLeftOr(-3)),   // bsm/redislock before 0.10: TTL
    (0xbe2b_ede5_5c76_e11d, Meaning::TakeWithStatus),   // node-redlock 2.1 to 3: lock
    (0x62fb_3023_c1b7_e183, Meaning::Take),             // node-redlock 4.0: lock
    (0xaddc_aef1_b7ec_27cd, Meaning::SetAgain),         // node-redlock 4.0: extend
    (0xc721_2478_6dda_dca9, Meaning::Prolong),          // redis-py before 3.5: extend
    (0x8dae_fb3d_a1fd_74cc, Meaning::TakeOrSetAgain),   // redlock-rb: lock
    (0xaf9b_f910_1021_cd2b, Meaning::ValueAndTime),     // redlock-rb: the remaining time
    (0xbb20_bedb_ac04_de22, Meaning::ValueAndTime),     // rate-limit-redis: get
];
/// The counter scripts of rate limiter libraries, keyed by the XXH3 hash of their normalized text.
const COUNTERS: [(u64, Counter); 7] = [
    (0x1299_1db6_6f58_96e7, Counter::LIMITS), // limits since 2.3; earlier, the Redis manual's
    (0x9676_f75c_17e3_57ab, Counter::CASHEWS), // cashews
    (0x7f07_8ba0_1f4d_91cc, Counter::rate_limiter_flexible(Start::IfNoTtl)), // `RateLimiterRedis`
    (0x042f_6c27_6918_41c2, Counter::rate_limiter_flexible(Start::IfMissing)), // `RateLimiterValkey`
    (0x570b_d79a_6c90_f013, Counter::express_rate_limit(Start::IfNoTtlOrRequested)), // 3.0 to 4.2.0
    (0x8631_d91d_2e5f_5902, Counter::express_rate_limit(Start::IfNoTtlOrRequested)), // 4.2.1 and 4.2.2
    (0xa32c_3d92_5dc1_014e, Counter::express_rate_limit(Start::ResetIfNoTtlOrRequested)), // since 4.2.3
];
/// The XXH3 hash of the normalized `clear` script of fastapi-cache.
const CLEAR: u64 = 0x940c_fc5b_5366_b880;

/// The SHA-1 digests by which redis-py, pottery, redsync, limits and cashews call their scripts.
/// These libraries load a missing script, but a load balancer may send the load to another node.
const DIGESTS: [(&str, Meaning); 14] = [
    ("c3f8721cbb97f72bc19e972846bd7aaf91901658", Meaning::IfOwned(Word::Del)),
    ("1cac51482acf5858da00f6d685d68f886cd6b6b2", Meaning::IfOwned(Word::Pexpire)),
    ("a4e8783852e6b949f9ef3a97212805108459a890", Meaning::Extend(false)),
    ("86adac77e1e4eac7090cbbe12386ad98a2b4124c", Meaning::RenewIfPositive),
    ("f335028e570b0f7f958d558097d9857b8dd9b09b", Meaning::Extend(true)),
    ("f5f7bd3a3aa4a63c507c1155c5ea1219b350d992", Meaning::TimeLeft(false)),
    ("ba015a80261b616e7a62d35df0b8e3edbe6c9414", Meaning::IfOwned(Word::Pexpire)),
    ("a4aada0b36710970eedaaaeec4a6b7d8c78c4f80", Meaning::IfOwned(Word::Del)),
    ("e950836ed1e694540c503ef9972b8de518044d3b", Meaning::ReleaseOrMissing),
    ("b6b55c439e02c6f52ffb8be7ec8c0d0ac816ea79", Meaning::RenewOrTake),
    ("d75bb8b5bd13532ddedd17762e772346e39b321e", Meaning::IfOwned(Word::Pexpire)),
    ("4a484ac024e9b025224cd9f8e1d59dbf3c15d00d", Meaning::Prolong),
    ("628bd136a573a06b346879695681af12ccef300f", Meaning::Count(Counter::LIMITS)),
    ("0f8a745c1b5efe281bd1299ea0d1b2994c6ae601", Meaning::Count(Counter::CASHEWS)),
];

/// Variants of the lock script from the Redis manual, which many programs copy. Each entry has the
/// text before and after the script's command.
const IF_OWNED: [(&str, &str); 5] = [
    ("if redis.call('get',KEYS[1])==ARGV[1]then return redis.call(", ")else return 0 end"),
    ("if redis.call('get',KEYS[1])==ARGV[1]then return redis.call(", ")end return 0"),
    ("if(redis.call('get',KEYS[1])==ARGV[1])then return redis.call(", ")else return 0 end"),
    ("if(redis.call('get',KEYS[1])==ARGV[1])then return redis.call(", ")end return 0"),
    ("if redis.call('get',KEYS[1])~=ARGV[1]then return 0 end return redis.call(", ")"),
];
/// The commands that the manual's lock script may run, with their arguments.
const COMMANDS: [(&str, &str, Word); 6] = [
    ("del", "KEYS[1]", Word::Del),
    ("unlink", "KEYS[1]", Word::Del),
    ("persist", "KEYS[1]", Word::Persist),
    ("pttl", "KEYS[1]", Word::Pttl),
    ("expire", "KEYS[1],ARGV[2]", Word::Expire),
    ("pexpire", "KEYS[1],ARGV[2]", Word::Pexpire),
];

/// Returns what a script does, or `None` if the script is unknown.
pub fn recognise(script: &[u8]) -> Option<Script> {
    if script.len() > SCRIPT_MAX {
        return None;
    }
    let words = words::normalize(script)?;
    let hash = xxh3_64(words.text.as_bytes());
    if hash == CLEAR {
        return words.pattern.map(|pattern| Script::Clear(pattern.into_bytes()));
    }
    let of_library = OF_LIBRARIES.iter().find(|(known, _)| *known == hash);
    let meaning =
        of_library.map(|(_, meaning)| *meaning).or_else(|| recognise_if_owned(&words.text));
    meaning.or_else(|| recognise_counter(hash, &words.text)).map(Script::OnKey)
}

fn recognise_counter(hash: u64, words: &str) -> Option<Meaning> {
    let of_library = COUNTERS.iter().find(|(known, _)| *known == hash).map(|(_, it)| *it);
    of_library.or_else(|| parse_redis_manual_counter(words)).map(Meaning::Count)
}

fn recognise_if_owned(words: &str) -> Option<Meaning> {
    let within = |(before, after): &(&str, &str)| words.strip_prefix(before)?.strip_suffix(after);
    let call = IF_OWNED.iter().find_map(within)?.strip_prefix('\'')?.split_once("',")?;
    let known = COMMANDS.iter().find(|(name, arguments, _)| (*name, *arguments) == call);
    known.map(|(.., word)| Meaning::IfOwned(*word))
}

/// Returns the library script with this lowercase SHA-1 digest.
pub fn find_by_digest(digest: &str) -> Option<Script> {
    DIGESTS.iter().find(|(known, _)| *known == digest).map(|(_, meaning)| Script::OnKey(*meaning))
}

/// Recognises the rate limiter script from the Redis manual, which programs copy with their own
/// variable name and window.
fn parse_redis_manual_counter(words: &str) -> Option<Counter> {
    let (names, rest) = words.strip_prefix("local ")?.split_once("=redis.call('incr',KEYS[1])")?;
    let (name, assigned) = names.split_once(' ').unwrap_or((names, names));
    let hides_a_global = ["redis", "tonumber", "KEYS", "ARGV"].contains(&name);
    if name != assigned || hides_a_global || !words::is_identifier(name) {
        return None;
    }
    let (condition, rest) = rest.split_once("redis.call('")?;
    let is_at_one = [format!("if {name}==1 then "), format!("if tonumber({name})==1 then ")]
        .iter()
        .any(|known| known == condition);
    let (command, rest) = rest.split_once("',KEYS[1],")?;
    let expire =
        [Word::Expire, Word::Pexpire].into_iter().find(|known| known.as_str() == command)?;
    let (window, rest) = rest.rsplit_once(')')?;
    let (start, rest) = match (condition, rest) {
        ("", _) => (Start::Always, rest),
        (_, "end") if is_at_one => (Start::AtOne, ""),
        _ if is_at_one => (Start::AtOne, rest.strip_prefix("end ")?),
        _ => return None,
    };
    let answer = match rest.strip_prefix("return ") {
        Some(returned) if returned == name => Answer::Sum,
        None if rest.is_empty() => Answer::Nil,
        _ => return None,
    };
    let window = match window {
        "ARGV[1]" | "tonumber(ARGV[1])" => Operand::Argument(1),
        number => Operand::Literal(parse_strict_integer(number.as_bytes())?.try_into().ok()?),
    };
    Some(Counter { by: Operand::Literal(1), expire, window, start, answer })
}
