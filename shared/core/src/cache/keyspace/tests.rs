//! Checks that the overlay predicts the state that the machine has after applying its effects.

use super::{Keyspace, Setup};
use crate::cache::command::Command;
use crate::cache::edit::{Edit, EditKind};
use crate::cache::effect::{Effects, Piece};
use crate::cache::eviction::Policy;
use crate::cache::executor::{Pace, Source};
use crate::cache::marks::{FENCE_MS, Load};
use crate::cache::op::{Key, Value};
use crate::cache::testing::{Cache, key, set, transaction};
use crate::cache::uses::hash_of;

/// The numbers of kinds of commands, without and with those of collections.
const KINDS: [u64; 2] = [12, 24];

fn random_line(random: u64, kinds: u64) -> String {
    let name = format!("k{}", (random >> 8) % 12);
    let (other, member) = (format!("k{}", (random >> 32) % 12), (random >> 40) % 3);
    match (random >> 16) % kinds {
        0 => set(&name, 900),
        1 => format!("set {name} 1 nx"),
        2 => format!("set {name} me nx px 150"),
        3 => format!("set {name} 1 px 50"),
        4 => format!("incr {name}"),
        5 => format!("append {name} {}", "y".repeat(70)),
        6 => format!("pexpire {name} 120"),
        7 => format!("pexpireat {name} 2000"),
        8 => format!("persist {name}"),
        9 => format!("get {name}"),
        12 => format!("hset {name} {member} {other}"),
        13 => format!("hdel {name} {member}"),
        14 => format!("sadd {name} {member}"),
        15 => format!("spop {name}"),
        16 => format!("zincrby {name} 1 {member}"),
        17 => format!("zpopmin {name}"),
        18 => format!("rpush {name} a {member}"),
        19 => format!("lrem {name} 0 a"),
        20 => format!("rpoplpush {name} {other}"),
        21 => format!("rename {name} {other}"),
        22 => format!("copy {name} {other} db {member} replace"),
        23 => format!("zunionstore {name} 2 {name} {other}"),
        _ => format!("del {name}"),
    }
}

fn random_write(keyspace: &mut Keyspace<'_>, random: u64, kinds: u64) {
    let key = key(&format!("k{}", (random >> 8) % 12));
    let lines: Vec<_> =
        (0..=random >> 62).map(|n| random_line(hash_of(random, &n), kinds)).collect();
    match (random >> 16) % 12 {
        0 => {
            let load = Load { ticket: 1, holder: 1, until: keyspace.setup.now + 300 };
            keyspace.update_mark(&key, |mark| mark.load = Some(load));
        }
        1 => {
            let edit = Edit { fence: Some(1), ..Edit::new(EditKind::Set(Value::default())) };
            keyspace.apply_edit(&key, &edit, 1);
        }
        2 => {
            keyspace.run(&transaction(&lines));
            keyspace.abort("the test undoes it".to_owned());
        }
        _ => drop(keyspace.run(&transaction(&lines))),
    }
}

#[test]
fn the_overlay_and_its_totals_equal_the_machine_after_every_entry() {
    let (mut evicted, mut expired) = (0, 0);
    for (seed, kinds) in (0..200_u64).flat_map(|seed| KINDS.map(|kinds| (seed, kinds))) {
        let policy = if seed.is_multiple_of(4) { Policy::Refuse } else { Policy::Evict };
        let mut cache = Cache::new(policy, 5_000);
        if policy == Policy::Evict {
            cache.declare(if seed % 4 == 1 { "k1,k2,k3" } else { "0" });
        }
        for number in 0..30 {
            let random = hash_of(seed, &number);
            let elapsed_ms = if random.is_multiple_of(40) { FENCE_MS } else { random % 100 };
            let before = cache.machine.clone();
            let now = before.now_ms() + elapsed_ms;
            let setup = Setup {
                now,
                wall_ms: now,
                clocks: before.records.clocks(),
                limit: cache.input.limit,
                cached_limit: 0,
                has_room: true,
                is_read_only: false,
                pace: Pace::Slow,
                seed,
            };
            let mut keyspace = Keyspace::new(Source::Held(&before), setup);
            for write in 0..4 {
                drop(keyspace.atomically(|it| random_write(it, hash_of(random, &write), kinds)));
            }
            let Keyspace { effects: list, totals, entries, marks, .. } = keyspace;
            let effects = Effects { version: totals.version, clock: 0, list };
            let bytes = postcard::to_stdvec(&effects).unwrap().into();
            let piece = Piece { guard: before.guard(1), number: 0, is_last: true, bytes };
            // The machine's time advances only afterwards, so that its sweep removes nothing.
            cache.apply(vec![Command::Effects(piece)]);

            let (machine, at) = (&cache.machine, format!("seed {seed} of {kinds}, entry {number}"));
            assert_eq!(
                (totals.version, totals.sizes, totals.mark_bytes),
                (machine.version, machine.records.sizes, machine.marks.bytes()),
                "{at}"
            );
            // A transaction that helps to drain the cache may exceed the limit.
            let excess = cache.input.limit / 10;
            assert!(machine.used_bytes() <= cache.input.limit + excess, "{at}");
            let stored = |key: &Key| {
                Some((machine.records.by_key.get(key)?.clone(), machine.records.traits(key)))
            };
            for (key, entry) in entries.iter() {
                assert_eq!(
                    entry.clone().map(|it| (it.record, it.traits)),
                    stored(key),
                    "{at}: {key}"
                );
            }
            for (key, mark) in marks {
                assert_eq!(
                    mark,
                    machine.marks.by_key.get(&key).copied().unwrap_or_default(),
                    "{at}"
                );
            }
            cache.wait(elapsed_ms);
            cache.apply(Vec::new());
        }
        evicted += cache.machine.evicted;
        expired += cache.machine.records.expired;
    }
    assert!(evicted > 500 && expired > 500, "{evicted} {expired}");
}
