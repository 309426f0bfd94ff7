//! Tests of the Redis protocol that need no node. `tests/e2e/resp` compares the commands with a
//! real Redis.

use proptest::prelude::*;

use super::frame::{ARGUMENT_MAX, Decoder, Frame};
use super::sentinel::is_neighbour;
use super::table::is_redis;
use super::{glob, keys, number};
use crate::cache::testing::call;

#[test]
fn a_failed_command_evicts_only_the_values_that_it_has_outdated() {
    for (line, evicted) in [
        ("set a 1", Some("a")),
        ("set a 1 xx", Some("a")),
        ("mset a 1 b 2", Some("a b")),
        ("del a b", Some("a b")),
        ("expire a 0", Some("a")),
        ("set a 1 nx", None),
        ("append a 1", None),
        ("expire a 5", None),
        ("get a", None),
    ] {
        let expected = evicted.map(|names| call(&format!("dsync.evict {names}")));
        assert_eq!(call(line).eviction(), expected, "{line}");
    }
}

#[test]
fn floats_add_up_as_decimals() {
    for (one, other, sum) in
        [(0.1, 0.2, "0.3"), (1.0, -1.1, "-0.1"), (5e3, 2e2, "5200"), (-0.5, 0.5, "0")]
    {
        assert_eq!(number::format_float_sum(one, other).unwrap(), sum);
    }
}

#[test]
fn pattern_with_many_stars_does_not_take_exponential_time() {
    assert!(!glob::matches(&b"a*".repeat(500), &[b'a'; 499]));
}

#[test]
fn redis_client_is_detected_by_its_first_bytes() {
    for (bytes, is) in [
        ("*", Some(true)),
        ("\r\nDel k", Some(true)),
        ("PI", None),
        ("PIX", Some(false)),
        ("SSH-2.0", Some(false)),
    ] {
        assert_eq!(is_redis(bytes.as_bytes()), is, "{bytes}");
    }
}

#[test]
fn caller_through_a_published_port_is_not_a_direct_neighbour() {
    let hex = |address: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(address));
    let gateway = hex([172, 18, 0, 1]);
    let network = hex([172, 18, 0, 0]);
    let mask = hex([255, 255, 0, 0]);
    let routes = format!(
        "Iface\tDestination\tGateway\neth0\t00000000\t{gateway}\t0003\t0\t0\t0\t00000000\t0\n\
         eth0\t{network}\t00000000\t0001\t0\t0\t0\t{mask}\t0\n"
    );
    let is = |caller: &str| is_neighbour(caller.parse().unwrap(), [172, 18, 0, 5].into(), &routes);
    assert!(["172.18.0.9", "::ffff:172.18.0.9", "127.0.0.1", "::1"].into_iter().all(is));
    assert!(!["172.18.0.1", "172.18.0.5", "192.168.65.1"].into_iter().any(is));
}

#[test]
fn second_oversized_argument_is_refused_if_the_command_copies_it() {
    let size = ARGUMENT_MAX + 1;
    let pairs = format!("$1\r\nk\r\n${size}\r\n{}\r\n", "x".repeat(size)).repeat(2);
    for (name, wanted) in [("INFO", [None, Some(1)]), ("MSET", [Some(5), Some(1)])] {
        let mut bytes = format!("*5\r\n$4\r\n{name}\r\n{pairs}PING\r\n").into_bytes();
        let mut decoder = Decoder::default();
        let mut words = Vec::new();
        while !bytes.is_empty() {
            let used = match decoder.decode(&bytes).unwrap() {
                Frame::Command(length) => {
                    words.push(Some(decoder.arguments(&bytes).count()));
                    0..length
                }
                Frame::TooLong(length, _) => {
                    words.push(None);
                    0..length
                }
                Frame::Skip(length) => 0..length,
                Frame::Cut(range) => range,
                Frame::Part(_) | Frame::Partial(_) => break,
            };
            bytes.drain(used);
        }
        assert_eq!(words, wanted, "{name}");
    }
}

#[test]
fn a_token_covers_a_binary_key_exactly_if_it_covers_the_text_that_the_key_begins_with() {
    for own in ["web/", "w", "~3:web/", "~3:", "~3", "~1", "~0:", "~0:~w", "~0:w", "~03:", "~"] {
        let all = keys::with_binary_prefixes(&[own.to_owned()]);
        for (db, text) in [0, 1, 3, 13]
            .into_iter()
            .flat_map(|db| ["web/a", "web", "~web/", "pay"].map(|text| (db, text.as_bytes())))
        {
            let is_covered = keys::encode_cache_key(db, text).unwrap().as_str().starts_with(own);
            for end in [&b"\x06\x163"[..], b"\xff", &[0; 2_000]] {
                let key = keys::encode_cache_key(db, &[text, end].concat()).unwrap();
                let is_escaped = key.as_str().starts_with(own);
                let covers = all.iter().any(|prefix| key.as_str().starts_with(prefix));
                assert_eq!(covers, is_covered || is_escaped, "{own} {key}");
            }
        }
    }
}

proptest! {
    #[test]
    fn scan_prefixes_cover_a_key_for_each_of_its_prefixes(
        db in 0..keys::DATABASES,
        key in prop_oneof![any::<Vec<u8>>(), "[~0:=aü\n]{0,6}".prop_map(String::into_bytes)],
        cut in any::<prop::sample::Index>(),
    ) {
        let name = keys::encode_cache_key(db, &key).unwrap();
        let prefixes = keys::prefixes(db, &key[..cut.index(key.len() + 1)]);
        prop_assert_eq!(prefixes.iter().filter(|it| name.as_str().starts_with(*it)).count(), 1);
        prop_assert_eq!(keys::decode_cache_key(name.as_str()), Some((db, key.into())));
    }
}
