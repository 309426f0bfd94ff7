//! Compares the tree with a `BTreeMap`, and measures the cost of copies.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use proptest::prelude::*;

use super::Tree;

thread_local! {
    static CLONED: Cell<usize> = const { Cell::new(0) };
}

/// A key or value that counts its clones in `CLONED`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Counted(u32);

impl Clone for Counted {
    fn clone(&self) -> Self {
        CLONED.set(CLONED.get() + 1);
        Self(self.0)
    }
}

/// Returns the number of clones that `work` makes.
fn count_clones(work: impl FnOnce()) -> usize {
    let before = CLONED.get();
    work();
    CLONED.get() - before
}

#[test]
fn copy_clones_no_entries_and_a_later_change_clones_few() {
    for count in [1_000, 100_000] {
        let mut tree: Tree<_, _> = (0..count).map(|n| (Counted(n), Counted(n))).collect();
        let mut copy = Tree::default();
        assert_eq!(count_clones(|| copy = tree.clone()), 0);
        let change = |tree: &mut Tree<Counted, Counted>, key| {
            count_clones(|| tree.get_mut(&Counted(key)).unwrap().0 = 7)
        };
        let first = change(&mut tree, 500);
        assert!((1..=150).contains(&first), "{first} clones among {count}");
        assert_eq!(change(&mut tree, 500), 0, "it is this one's own now");
        assert_eq!(copy.get(&Counted(500)), Some(&Counted(500)));
        assert!(count_clones(|| assert!(tree.remove(&Counted(900)).is_some())) <= 150);
        assert_eq!((copy.len(), copy.iter().count()), (tree.len() + 1, tree.iter().count() + 1));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Insert(u16, u16),
    Remove(u16),
    /// Removes a range of keys, given as its start and its length.
    Clear(u16, u16),
    Copy,
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..2_000_u16;
    prop_oneof![
        10 => (key.clone(), any::<u16>()).prop_map(|(key, value)| Step::Insert(key, value)),
        // Keys often come in order.
        5 => key.clone().prop_map(|from| Step::Insert(from / 4 * 4, from)),
        5 => key.clone().prop_map(Step::Remove),
        1 => (key, 1..300_u16).prop_map(|(from, count)| Step::Clear(from, count)),
        1 => Just(Step::Copy),
    ]
}

fn check(tree: &Tree<u16, u16>, model: &BTreeMap<u16, u16>) {
    assert!(tree.iter().eq(model), "{tree:?}");
    assert_eq!((tree.len(), tree.is_empty()), (model.len(), model.is_empty()));
    assert_eq!(tree.last_key_value(), model.last_key_value());
    for key in (0..2_001).step_by(97) {
        assert_eq!(tree.get_key_value(&key), model.get_key_value(&key));
        for from in [Bound::Included(&key), Bound::Excluded(&key)] {
            assert!(tree.range_from(from).eq(model.range((from, Bound::Unbounded))));
        }
    }
    assert!(tree.clone().into_iter().eq(model.clone()));
    let bytes = postcard::to_stdvec(tree).unwrap();
    assert_eq!(bytes, postcard::to_stdvec(model).unwrap());
    assert_eq!(&postcard::from_bytes::<Tree<u16, u16>>(&bytes).unwrap(), tree);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn tree_and_its_copies_match_a_btree_map(
        filled in 0..2_000_u16,
        steps in proptest::collection::vec(step(), 1..400),
    ) {
        let mut model: BTreeMap<u16, u16> = (0..filled).map(|n| (n, n)).collect();
        let mut tree: Tree<u16, u16> = model.clone().into_iter().collect();
        let mut copies = Vec::new();
        for step in steps {
            match step {
                Step::Insert(key, value) => {
                    prop_assert_eq!(tree.insert(key, value), model.insert(key, value));
                }
                Step::Remove(key) => prop_assert_eq!(tree.remove(&key), model.remove(&key)),
                Step::Clear(from, count) => {
                    for key in from..from + count {
                        prop_assert_eq!(tree.remove(&key), model.remove(&key));
                    }
                }
                Step::Copy => copies.push((tree.clone(), model.clone())),
            }
        }
        for value in tree.values_mut().chain(model.values_mut()) {
            *value = value.wrapping_add(1);
        }
        check(&tree, &model);
        for (tree, model) in &copies {
            check(tree, model);
        }
    }
}
