use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Bytes, COLLECTION_BYTES, Change, Collection, Kind, Score};

fn bytes(text: &impl ToString) -> Bytes {
    text.to_string().into_bytes().into()
}

fn score(value: f64) -> Score {
    Score::new(value).unwrap()
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap()
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap()
}

fn size<'a>(strings: impl IntoIterator<Item = &'a Bytes>) -> u64 {
    strings.into_iter().map(|string| u64::try_from(string.as_slice().len()).unwrap()).sum()
}

fn name() -> impl Strategy<Value = Bytes> {
    (-150..150).prop_map(|number| bytes(&number))
}

fn position() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0..20_u64, 4 => 0..200_u64, 1 => Just(u64::MAX)]
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let scores = (-4..4).prop_map(|number| score(f64::from(number)));
    let change = prop_oneof![
        vec((name(), name()), 0..60).prop_map(Change::SetFields),
        vec(name(), 0..60).prop_map(Change::AddMembers),
        vec((name(), scores), 0..60).prop_map(Change::SetScores),
        vec(name(), 0..60).prop_map(Change::Remove),
        (position(), position()).prop_map(|(start, count)| Change::RemoveRanks { start, count }),
        (position(), vec(name(), 0..60)).prop_map(|(at, items)| Change::Insert { at, items }),
        (position(), name()).prop_map(|(at, item)| Change::Replace { at, item }),
        vec(position(), 0..6).prop_map(Change::RemovePositions),
    ];
    vec(change, 0..80)
}

/// Applies a change, and checks what holds for every kind. Returns whether the change was accepted.
fn apply(collection: &mut Collection, change: &Change) -> bool {
    let (before, encoded) = (collection.clone(), encode(collection));
    let accepted = collection.apply(change);
    assert_eq!(encode(&before), encoded, "a clone changed");
    assert!(accepted || *collection == before);
    assert!(change.adds_data() || collection.memory_bytes() <= before.memory_bytes());
    assert!(change.creates().is_none_or(|kind| accepted == (kind == collection.kind())));
    assert!(collection.len().abs_diff(before.len()) <= change.element_count());
    let decoded: Collection = postcard::from_bytes(&encode(collection)).unwrap();
    assert_eq!(decoded, *collection);
    assert_eq!(postcard::from_bytes::<Change>(&encode(change)).unwrap(), *change);
    accepted
}

fn scan_all<T>(page: impl Fn(u64) -> (u64, Vec<T>)) -> Vec<T> {
    let (mut cursor, mut all) = page(0);
    while cursor != 0 {
        assert!(cursor < 1 << 53);
        let (next, items) = page(cursor);
        all.extend(items);
        cursor = next;
    }
    all
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_hash_matches_its_model(changes in changes()) {
        let mut collection = Collection::new(Kind::Hash);
        let mut model: Vec<(Bytes, Bytes)> = Vec::new();
        for change in &changes {
            if let Change::SetFields(fields) = change {
                for (name, value) in fields {
                    match model.iter_mut().find(|field| field.0 == *name) {
                        Some(field) => field.1 = value.clone(),
                        None => model.push((name.clone(), value.clone())),
                    }
                }
            } else if let Change::Remove(names) = change {
                model.retain(|field| !names.contains(&field.0));
            }
            let accepted = apply(&mut collection, change);
            assert_eq!(accepted, matches!(change, Change::SetFields(_) | Change::Remove(_)));
            let hash = collection.as_hash().unwrap();
            let expected: Vec<_> = model.iter().map(|(name, value)| (name, value)).collect();
            let scanned = scan_all(|cursor| hash.scan(cursor, 7));
            assert!(hash.iter().eq(if model.len() <= 128 { &expected } else { &scanned }.clone()));
            assert!((0..).map_while(|rank| hash.nth(rank)).eq(scanned.clone()));
            assert_eq!(sorted(scanned), sorted(expected));
            assert!(model.iter().all(|(name, value)| hash.get(name.as_slice()) == Some(value)));
            assert!(!hash.contains(b"missing"));
            assert_eq!(collection.data_bytes(), size(model.iter().flat_map(|(a, b)| [a, b])));
        }
    }

    #[test]
    fn a_set_matches_its_model(changes in changes()) {
        let (mut collection, mut model) = (Collection::new(Kind::Set), BTreeSet::new());
        let number =
            |name: &Bytes| str::from_utf8(name.as_slice()).unwrap().parse::<i64>().unwrap();
        for change in &changes {
            if let Change::AddMembers(members) = change {
                model.extend(members);
            } else if let Change::Remove(members) = change {
                model.retain(|member| !members.contains(member));
            }
            let accepted = apply(&mut collection, change);
            assert_eq!(accepted, matches!(change, Change::AddMembers(_) | Change::Remove(_)));
            let set = collection.as_set().unwrap();
            assert!(set.iter().map(number).eq(sorted(model.iter().copied().map(number))));
            assert!(sorted(scan_all(|cursor| set.scan(cursor, 7))).iter().eq(&model));
            assert!(model.iter().all(|member| set.contains(member.as_slice())));
            assert_eq!(collection.data_bytes(), size(model.iter().copied()));
        }
    }

    #[test]
    fn a_sorted_set_matches_its_model(changes in changes()) {
        let (mut collection, mut model) = (Collection::new(Kind::SortedSet), BTreeMap::new());
        for change in &changes {
            if let Change::SetScores(scores) = change {
                model.extend(scores.iter().map(|(member, score)| (member, *score)));
            } else if let Change::Remove(members) = change {
                model.retain(|member, _| !members.contains(member));
            } else if let Change::RemoveRanks { start, count } = change {
                let ranked = sorted(model.iter().map(|(member, score)| (*score, *member)));
                for (_, member) in ranked.iter().skip(index(*start)).take(index(*count)) {
                    model.remove(member);
                }
            }
            apply(&mut collection, change);
            let set = collection.as_sorted_set().unwrap();
            let mut ranked = Vec::from_iter(model.clone());
            assert_eq!(sorted(scan_all(|cursor| set.scan(cursor, 7))), ranked);
            ranked.sort_by_key(|&(member, score)| (score, member));
            assert!(set.iter_from(0).eq(ranked.clone()));
            assert!(set.iter_back_from(usize::MAX).eq(ranked.iter().rev().copied()));
            for (rank, &(member, score)) in ranked.iter().enumerate() {
                assert_eq!(set.rank(member.as_slice()), Some(rank));
                assert_eq!(set.nth(rank), Some((member, score)));
            }
            let negative = model.values().filter(|score| score.get() < 0.0).count();
            assert_eq!(set.partition_point(|score, _| score.get() < 0.0), negative);
            assert_eq!(collection.data_bytes(), model.keys().map(|name| size([*name]) + 8).sum::<u64>());
        }
    }

    #[test]
    fn a_list_matches_its_model(changes in changes()) {
        let (mut collection, mut model) = (Collection::new(Kind::List), Vec::new());
        for change in &changes {
            let len = model.len();
            let clamp = |at: u64| index(at).min(len);
            if let Change::Insert { at, items } = change {
                model.splice(clamp(*at)..clamp(*at), items);
            } else if let Change::RemoveRanks { start, count } = change {
                model.drain(clamp(*start)..clamp(start.saturating_add(*count)));
            } else if let Change::Replace { at, item } = change && index(*at) < len {
                model[index(*at)] = item;
            } else if let Change::RemovePositions(positions) = change {
                for (i, at) in positions.iter().enumerate().rev() {
                    if index(*at) < len && positions[..i].iter().all(|earlier| earlier < at) {
                        model.remove(index(*at));
                    }
                }
            }
            apply(&mut collection, change);
            assert!(collection.as_list().unwrap().iter_from(0).eq(model.clone()));
            assert_eq!(collection.data_bytes(), size(model.clone()));
        }
    }
}

#[test]
fn only_small_sets_of_canonical_integers_are_ascending() {
    let is_in_scan_order = |count: i32, extra: &str| {
        let mut collection = Collection::new(Kind::Set);
        let members = (1..count).map(|number| bytes(&number)).chain([bytes(&extra)]);
        collection.apply(&Change::AddMembers(members.collect()));
        let set = collection.as_set().unwrap();
        set.iter().eq(set.scan(0, usize::MAX).1)
    };
    assert!(!is_in_scan_order(512, "-9223372036854775808"));
    assert!(is_in_scan_order(513, "0"));
    for extra in ["", "-0", "+1", "01", "1.0", "9223372036854775808"] {
        assert!(is_in_scan_order(20, extra), "{extra}");
    }
}

#[test]
fn a_large_change_of_a_sorted_set_equals_its_single_steps() {
    // With the smaller number, members are repeated.
    for members in [5_000, 4_999] {
        let [mut at_once, mut in_steps] = [Kind::SortedSet; 2].map(Collection::new);
        let scored = |number| (bytes(&(number % members)), score(f64::from(number % 7)));
        assert!(apply(&mut at_once, &Change::SetScores((0..5_000).map(scored).collect())));
        for number in 0..5_000 {
            in_steps.apply(&Change::SetScores(vec![scored(number)]));
        }
        assert_eq!(at_once, in_steps);
        assert!(apply(&mut at_once, &Change::RemoveRanks { start: 100, count: 4_000 }));
        for _ in 0..4_000 {
            in_steps.apply(&Change::RemoveRanks { start: 100, count: 1 });
        }
        assert_eq!(at_once, in_steps);
    }
}

#[test]
fn invalid_input_is_rejected() {
    let is_valid = |input: Vec<u8>| postcard::from_bytes::<Collection>(&input).is_ok();
    let set = |members: &[&str]| is_valid(encode(&(Kind::Set, members)));
    assert_ne!(set(&["a", "b"]), set(&["b", "a"]));
    assert!(!set(&["a", "a"]));

    let hash = |fields: &[(&str, &str, u64)]| is_valid(encode(&(Kind::Hash, fields, 2_u64)));
    assert_ne!(hash(&[("a", "", 0), ("b", "", 1)]), hash(&[("b", "", 0), ("a", "", 1)]));
    assert!(!hash(&[("a", "", 0), ("a", "", 1)]));
    assert!(!hash(&[("a", "", 3)]));

    let sorted_set = |members: &[(f64, &str)]| is_valid(encode(&(Kind::SortedSet, members)));
    assert!(sorted_set(&[(1.0, "b"), (f64::INFINITY, "a")]));
    assert!(!sorted_set(&[(2.0, "a"), (1.0, "b")]));
    assert!(!sorted_set(&[(1.0, "b"), (1.0, "a")]));
    assert!(!sorted_set(&[(1.0, "a"), (2.0, "a")]));
    assert!(!sorted_set(&[(f64::NAN, "a")]));

    assert!(!is_valid(encode(&(Kind::List, u64::MAX, "a"))));
}

#[test]
fn negative_zero_equals_zero() {
    assert_eq!(score(-0.0), score(0.0));
    assert!(score(-0.0).cmp(&score(0.0)).is_eq());
}

#[test]
fn the_estimate_covers_the_size_of_a_collection() {
    assert!(size_of::<Collection>() <= COLLECTION_BYTES);
}
