use std::collections::BTreeSet;
use std::ptr;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::node::{MIN_WIDTH, Node, WIDTH};
use super::{Item, Sequence};

impl Item for usize {
    type Key = Self;
    const BYTES: Self = 8;
    const TREE_BYTES: u64 = 16;

    fn key(&self) -> &Self {
        self
    }
}

/// Checks the invariants of a subtree, and returns its height.
fn check_node(node: &Node<usize>) -> usize {
    assert!(node.width() <= WIDTH);
    let Node::Inner(children) = node else { return 0 };
    assert!(children.len() > 1);
    let heights = children.iter().map(|child| {
        assert!(child.node.width() >= MIN_WIDTH);
        assert_eq!(child.count, child.node.count());
        assert_eq!(Some(&child.key), child.node.get(0));
        check_node(&child.node)
    });
    let heights: BTreeSet<_> = heights.collect();
    assert_eq!(heights.len(), 1);
    heights.first().unwrap() + 1
}

fn check(sequence: &Sequence<usize>, model: &[usize], at: usize) {
    check_node(&sequence.root);
    assert_eq!(sequence.len(), model.len());
    assert_eq!(sequence.get(at), model.get(at));
    assert!(sequence.iter_from(at).eq(model.iter().skip(at)));
    assert!(sequence.iter_back_from(at).eq(model.iter().take(at + 1).rev()));
}

fn addresses(node: &Node<usize>) -> BTreeSet<*const Node<usize>> {
    let mut all = BTreeSet::from([ptr::from_ref(node)]);
    if let Node::Inner(children) = node {
        all.extend(children.iter().flat_map(|child| addresses(&child.node)));
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_sequence_matches_a_vector(
        len in 0..6_000_usize,
        steps in vec((0..7, 0..100_000_usize, 0..300_usize), 0..40),
    ) {
        let mut sequence: Sequence<_> = (0..len).collect();
        let mut model: Vec<_> = (0..len).collect();
        for (operation, item, count) in steps {
            let before = (count % 2 == 0).then(|| (sequence.clone(), model.clone()));
            let (len, at) = (model.len(), item % (model.len() + 2));
            match operation {
                0 => for item in item..item + count {
                    sequence.insert(at.min(len), item);
                    model.insert(at.min(len), item);
                },
                1 => for item in item..item + count {
                    sequence.push_front(item);
                    sequence.push_back(item);
                    model.insert(0, item);
                    model.push(item);
                },
                2 => for at in at..at + count {
                    let previous = model.get_mut(at).map(|slot| std::mem::replace(slot, item));
                    assert_eq!(sequence.replace(at, item), previous);
                },
                3 => for at in at..at + count {
                    assert_eq!(sequence.remove(at), (at < model.len()).then(|| model.remove(at)));
                },
                4 => {
                    // Keeps a few items at each end, which leaves chains of only children.
                    let range = (item % 8).min(len)..len.saturating_sub(count % 8).max(8);
                    sequence.remove_range(range.clone());
                    model.drain(range.start..range.end.min(len));
                }
                _ => {
                    sequence.remove_range(at..at + count * 3);
                    model.drain(at.min(len)..(at + count * 3).min(len));
                }
            }
            check(&sequence, &model, at);
            if let Some((sequence, model)) = before {
                check(&sequence, &model, at);
            }
        }
        let encoded = postcard::to_stdvec(&sequence).unwrap();
        assert_eq!(encoded, postcard::to_stdvec(&model).unwrap());
        assert_eq!(postcard::from_bytes::<Sequence<usize>>(&encoded).unwrap(), sequence);
    }
}

#[test]
fn a_built_sequence_is_balanced_and_searchable() {
    for len in (0..300).chain([4_096, 4_097, 4_113, 4_353]) {
        let sequence: Sequence<_> = (0..len).collect();
        check(&sequence, &(0..len).collect::<Vec<_>>(), len / 2);
        assert!((0..=len).all(|bound| sequence.partition_point(|item| *item < bound) == bound));
    }
}

#[test]
fn a_change_copies_one_path_and_only_if_it_is_shared() {
    let original: Sequence<_> = (0..5_000).collect();
    let mut changed = original.clone();
    changed.remove(2_500);
    let nodes = addresses(&changed.root);
    let copied = nodes.difference(&addresses(&original.root)).count();
    assert_eq!(copied, check_node(&original.root) + 1);
    changed.insert(2_500, 0);
    assert_eq!(addresses(&changed.root), nodes);
}
